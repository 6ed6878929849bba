#!lua flags=allow-oom
-- Delete a key that every write needs, if it still has the wrong type.
-- Request: the key without the profile's prefix, its expected type
-- Reply:   1 if it was deleted, otherwise 0
-- Refuses: nothing
-- Touches: operators, profile
-- Cost:    O(1); memory is freed in the background
-- Again:   0, because the key is gone
-- Pieces:  call, operator
local key, wanted = P .. ARGV[7], ARGV[8]

-- check
-- The profile hash may be the broken key, so check its type before reading the pause flag.
local readable = redis.call('TYPE', key_profile()).ok == 'hash'
if readable and redis.call('HEXISTS', key_profile(), 'paused') == 1 then return refuse('PAUSED') end
local is = redis.call('TYPE', key).ok
if is == 'none' or is == wanted then return 0 end

-- write
redis.call('UNLINK', key)
return 1
