#!lua flags=allow-oom
-- Take the lease on the profile's maintenance, so that only one prunes, or keep it for another while.
-- Request: who asks, milliseconds
-- Reply:   1 when it is theirs, else 0
-- Refuses: nothing
-- Touches: profile, maintenance
-- Cost:    O(1)
-- Again:   it is theirs for longer
-- Pieces:  call, profile, unpaused
local name, milliseconds = ARGV[7], ARGV[8]

-- check
local taken = redis.call('GET', key_maintenance())
if taken and taken ~= name then return 0 end

-- write
redis.call('SET', key_maintenance(), name, 'PX', milliseconds)
return 1
