#!lua flags=no-writes
-- Look how entities of one family stand, each as of the newest event of it that a reader of the history has met.
-- Request: family, the fields to give ('' for all, else apart by blanks), then of each entity its id and that event's
--          number; at most 250
-- Reply:   the number up to which ended jobs are pruned, that up to which events are trimmed, a list of one entry an
--          entity: 'here' and its fields; 'later' when it has moved on since; 'missing'; 'older', or 'stray' when what
--          it calls its last event is none of its own, and that number; 'type' when its key is no hash
-- Refuses: nothing
-- Touches: profile, history, carried, job, lane, principal, quorum, task, token, kind, project, holder
-- Cost:    O(M log N + F): M entities, N events, F fields given; a principal or a quorum has at most 1,000
-- Again:   how they stand then
-- Pieces:  call, feed
local family, fields = ARGV[7], {}
for field in ARGV[8]:gmatch('%S+') do fields[#fields + 1] = field end
local SPELLED = { job = key_job, lane = key_lane, principal = key_principal, quorum = key_quorum, task = key_task,
  token = key_token, kind = key_kind, project = key_project, holder = key_holder, profile = key_profile }
local spell = SPELLED[family]

-- check
-- Tell whether the event of a number is the entity's, in the history or trimmed from it.
local function is_of(number, id)
  local event = event_at(number)
  if event then return event[2][4] == id and event[2][2]:sub(1, #family + 1) == family .. '.' end
  return tonumber(redis.call('ZSCORE', key_carried(), family .. ':' .. id) or -1) == tonumber(number)
end

local function look(id, number)
  local last = redis.pcall('HMGET', spell(id), 'last_event', 'state')
  if last.err then return { 'type' } end
  if not (last[1] or last[2]) then return { 'missing' } end
  last = last[1] or ''
  if last == number then
    if #fields == 0 then return { 'here', redis.call('HGETALL', spell(id)) } end
    return { 'here', redis.call('HMGET', spell(id), unpack(fields)) }
  end
  if not tonumber(last) or tonumber(last) < tonumber(number) then return { 'older', last } end
  return is_of(last, id) and { 'later' } or { 'stray', last }
end

local rows = {}
for n = 9, #ARGV, 2 do rows[#rows + 1] = look(ARGV[n], ARGV[n + 1]) end
local kept = redis.call('HMGET', key_profile(), 'pruned', 'checkpoint')
return { kept[1] or '0', kept[2] or '0', rows }
