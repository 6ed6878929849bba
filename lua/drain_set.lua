#!lua flags=allow-oom
-- Let a principal, a holder or a project claim nothing new, or let it claim again; what runs goes on.
-- Request: principal, holder or project; its name; 'drained' or ''
-- Reply:   1 when something changed, else 0
-- Refuses: REQUEST_ID_REUSED, UNKNOWN_PRINCIPAL, LIMIT_REACHED
-- Touches: operators, replay, principal, holder, project, drained, kinds, ready, waiting, waiter, wake, watched, profile,
--          history
-- Cost:    O(W): W who are woken, for the work of 16 kinds of a project at most; at most 100
-- Again:   under the same request id the first answer; else nothing is left to change: 0, no event
-- Pieces:  clock, call, operator, profile, unpaused, replay, event, ready, waiter, wake, wake_all
local what, name, drains = ARGV[7], ARGV[8], ARGV[9] == 'drained'
local key = what == 'principal' and key_principal(name) or what == 'holder' and key_holder(name) or key_project(name)

-- check
local answer, reused = recall()
if reused then return reused end
if answer then return 1 end
local stored = redis.call('HMGET', key, 'drained', 'last_event', 'state')
if what == 'principal' and not stored[3] then return refuse('UNKNOWN_PRINCIPAL') end
if (stored[1] and true or false) == drains then return 0 end
if drains and redis.call('HLEN', key_drained()) >= MAX_DRAINED then return refuse('LIMIT_REACHED') end

-- write
local event = record(next_event(), what .. (drains and '.drained' or '.resumed'), name,
  { project = what == 'project' and name or '', prev = stored[2] })
redis.call('HSET', key, 'last_event', event)
if drains then
  redis.call('HSET', key, 'drained', '1')
  redis.call('HSET', key_drained(), what .. ':' .. name, '1')
else
  redis.call('HDEL', key, 'drained')
  redis.call('HDEL', key_drained(), what .. ':' .. name)
end
local many = redis.call('HLEN', key_drained())
if many > 0 then
  redis.call('HSET', key_profile(), 'drained', whole(many))
else
  redis.call('HDEL', key_profile(), 'drained')
end
remember('1')
if drains or what ~= 'project' then return 1 end
for _, member in ipairs(redis.call('ZRANGE', key_kinds(name), '-inf', whole(now), 'BYSCORE', 'LIMIT', 0, 16)) do
  wake_for_due(name, member:sub(SEQ + 1))
end
return 1
