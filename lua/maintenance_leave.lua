#!lua flags=allow-oom
-- Give the lease on the profile's maintenance back, when nothing was pruned under it.
-- Request: who held it
-- Reply:   1 when it was theirs, else 0
-- Refuses: nothing
-- Touches: profile, maintenance
-- Cost:    O(1)
-- Again:   0, for it is nobody's or another's by then
-- Pieces:  call, profile, unpaused
local name = ARGV[7]

-- check
if redis.call('GET', key_maintenance()) ~= name then return 0 end

-- write
redis.call('DEL', key_maintenance())
return 1
