-- Stores four families of records: principals, quorums, tasks and tokens. Each record is a hash at `<family>:<ID>`.
-- The sorted set `<family>s`, such as `tokens`, lists a family's IDs in order of creation.
--
-- A principal's members are its grants, and a quorum's are its participants. Each member is a field of the hash.
-- A separate hash, `joined:<client ID>`, maps each quorum that a principal has joined to that quorum's project.
local Events = require('lib.events')

local call = redis.call
local MEMBER_PREFIX = { principal = 'grant:', quorum = 'participant:' }
-- How many fields a hash has besides its members and `drained`: state, created_at, last_event, and either conductor
-- (for a principal) or project (for a quorum).
local OWN_FIELDS = 4
local Registry = {}

-- Returns a record with its state, project, last event and any further fields named; or nil and an error.
function Registry.read(ctx, family, id, ...)
  local record = { family = family, id = id, key = ctx.prefix .. family .. ':' .. id }
  local fields = { 'state', 'project', 'last_event', ... }
  for n, value in ipairs(call('HMGET', record.key, unpack(fields))) do
    record[fields[n]] = value
  end
  if not record.state then
    return nil, 'UNKNOWN_' .. family:upper()
  end
  return record
end

-- Records the event `<family>.<verb>`. Further arguments are fields and values to set in the record's hash.
function Registry.update(ctx, record, verb, event, ...)
  event.project = event.project or record.project
  event.prev = record.last_event
  record.last_event = Events.record(ctx, record.family .. '.' .. verb, record.id, event)
  call('HSET', record.key, 'last_event', record.last_event, ...)
end

-- Creates a record and returns it. `verb`, `event` and the further arguments are as in `Registry.update`.
function Registry.create(ctx, family, id, verb, event, ...)
  local record = { family = family, id = id, key = ctx.prefix .. family .. ':' .. id, project = event.project }
  Registry.update(ctx, record, verb, event, 'created_at', ctx.now_text, ...)
  call('ZADD', ctx.prefix .. family .. 's', record.last_event, id)
  return record
end

local function member_field(record, member)
  return MEMBER_PREFIX[record.family] .. member
end

function Registry.has_member(record, member)
  return call('HEXISTS', record.key, member_field(record, member)) == 1
end

function Registry.count_members(record)
  return call('HLEN', record.key) - OWN_FIELDS - call('HEXISTS', record.key, 'drained')
end

function Registry.add_member(ctx, record, member)
  if record.family == 'principal' then
    Registry.update(ctx, record, 'granted', { project = member }, member_field(record, member), '1')
  else
    Registry.update(ctx, record, 'participant_added', { reason = member }, member_field(record, member), '1')
    call('HSET', ctx.prefix .. 'joined:' .. member, record.id, record.project)
  end
end

-- `conductor` is '1' or '0'.
function Registry.add_principal(ctx, client_id, conductor, grants)
  local event = { to = conductor == '1' and 'conductor' or 'live' }
  local principal =
    Registry.create(ctx, 'principal', client_id, 'added', event, 'state', 'live', 'conductor', conductor)
  for _, project in ipairs(grants) do
    Registry.add_member(ctx, principal, project)
  end
end

function Registry.remove_member(ctx, record, member)
  if record.family == 'principal' then
    Registry.update(ctx, record, 'revoked', { project = member })
  else
    Registry.update(ctx, record, 'participant_removed', { reason = member })
    call('HDEL', ctx.prefix .. 'joined:' .. member, record.id)
  end
  call('HDEL', record.key, member_field(record, member))
end

return Registry
