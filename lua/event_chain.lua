#!lua flags=no-writes
-- Follow one entity's events backwards from its latest.
-- Request: 'operator' or ''; job, lane, or '' for any type (operators only); entity_id; cursor ('' to start); count, at
--          most 200; the event ID to stop above ('' for none)
-- Reply:   server time, the next cursor ('' at the end), a list of stream entries
-- Refuses: UNAUTHENTICATED, JOB_NOT_FOUND, UNKNOWN_LANE
-- Touches: principal, history, job, lane, joined, token, holder, kind, profile, project, quorum, task
-- Cost:    O(M log N) for M events returned
-- Again:   returns the current events
-- Pieces:  clock, call, token, caller, event_lookup, scope, visible
local family, entity_id, cursor, count = ARGV[8], ARGV[9], ARGV[10], math.min(200, ARGV[11])
local floor = tonumber(ARGV[12]) or 0

-- check
-- Entities of different types can share a name, so a cursor lists the next event ID of each chain.
local heads, entries = {}, {}
if family == '' then
  if ARGV[7] ~= 'operator' or presented then return refuse('UNAUTHENTICATED') end
  for _, key in ipairs({ key_job(entity_id), key_kind(entity_id), key_lane(entity_id), key_principal(entity_id),
    key_quorum(entity_id), key_task(entity_id), key_token(entity_id), key_project(entity_id), key_holder(entity_id),
    entity_id == P:sub(10, -3) and key_profile() or nil }) do
    heads[#heads + 1] = redis.call('HGET', key, 'last_event') or nil
  end
else
  local key = family == 'job' and key_job(entity_id) or key_lane(entity_id)
  local entity = redis.pcall('HMGET', key, 'state', 'project', 'last_event')
  local exists, project = entity[1], entity[2] or ''
  if family == 'job' and not (exists and covers(project)) then return refuse('JOB_NOT_FOUND') end
  if family ~= 'job' and not (exists and sees_lane(project, entity_id)) then return refuse('UNKNOWN_LANE') end
  heads[1] = entity[3] or nil
end
if cursor ~= '' then
  heads = {}
  for number in cursor:gmatch('%d+') do heads[#heads + 1] = number end
end
while heads[1] and #entries < count do
  local number = table.remove(heads)
  local event = (tonumber(number) or 0) > floor and event_at(number)
  if event and event[2][4] == entity_id then -- A forged cursor must not reach another entity's events.
    local previous = event[2][28]
    entries[#entries + 1] = event
    if (tonumber(previous) or math.huge) < tonumber(number) then heads[#heads + 1] = previous end
  end
end
return { whole(now), table.concat(heads, ' '), entries }
