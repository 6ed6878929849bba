#!lua flags=allow-oom
-- Give the lease on the profile's maintenance up, and tell in history what was pruned under it.
-- Request: who held it; how many jobs and how many events are gone
-- Reply:   1 when an event tells of it, else 0
-- Refuses: REQUEST_ID_REUSED
-- Touches: replay, profile, history, maintenance
-- Cost:    O(1)
-- Again:   under the same request id the first answer
-- Pieces:  clock, call, profile, unpaused, replay, event
local name, jobs, events = ARGV[7], ARGV[8], ARGV[9]

-- check
redis.call('EXISTS', key_maintenance()) -- an access list that keeps it from a Redis user stops the move here
local answer, reused = recall()
if reused then return reused end
if answer then return tonumber(answer) end
local told = jobs ~= '0' or events ~= '0'

-- write
if told then
  local found = redis.call('HMGET', key_profile(), jobs ~= '0' and 'pruned' or 'checkpoint', 'last_event')
  local event = record(next_event(), 'profile.pruned', P:sub(10, -3),
    { to = found[1], reason = 'jobs ' .. jobs .. ', events ' .. events, prev = found[2] })
  redis.call('HSET', key_profile(), 'last_event', event)
end
if redis.call('GET', key_maintenance()) == name then redis.call('DEL', key_maintenance()) end
remember(told and '1' or '0')
return told and 1 or 0
