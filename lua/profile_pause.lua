#!lua flags=allow-oom
-- Let every write of the profile be refused, or be taken again.
-- Request: 'paused' or ''; the reason
-- Reply:   1 when something changed, else 0
-- Refuses: REQUEST_ID_REUSED
-- Touches: operators, replay, profile, history
-- Cost:    O(1)
-- Again:   under the same request id the first answer; else nothing is left to change: 0, no event
-- Pieces:  clock, call, operator, profile, replay, event
local pauses, reason = ARGV[7] == 'paused', ARGV[8]

-- check
local answer, reused = recall()
if reused then return reused end
if answer then return 1 end
if (profile.paused and true or false) == pauses then return 0 end

-- write
local event = record(next_event(), pauses and 'profile.paused' or 'profile.resumed', P:sub(10, -3),
  { reason = reason, prev = redis.call('HGET', key_profile(), 'last_event') })
redis.call('HSET', key_profile(), 'last_event', event)
if pauses then
  redis.call('HSET', key_profile(), 'paused', reason == '' and '1' or reason)
else
  redis.call('HDEL', key_profile(), 'paused')
end
remember('1')
return 1
