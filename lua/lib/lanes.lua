-- Lanes: the hash `lane:<lane ID>`, who may see it, and its indexes.
--
-- The sorted set `lanes:<state>:<scope>:<name>` holds lane IDs by `seq`, the number of their creation event. Each lane
-- is indexed in three scopes: all lanes, its project and its quorum. The sorted set `newest` holds the highest `seq` of
-- each quorum.
local Auth = require('lib.auth')
local Events = require('lib.events')
local Idempotency = require('lib.idempotency')

local call = redis.call
local FIELDS = { 'state', 'review_state', 'merge_state', 'project', 'quorum_id', 'assignee', 'seq', 'last_event' }
local Lanes = { STATES = { 'open', 'in_progress', 'done', 'failed', 'cancelled' } }

-- Returns the fields that a state change needs; unset ones are ''. Returns nil for a missing or unreadable lane.
function Lanes.read(ctx, lane_id)
  local lane = { id = lane_id, key = ctx.prefix .. 'lane:' .. lane_id }
  local values = redis.pcall('HMGET', lane.key, unpack(FIELDS))
  -- Dummy read, so that the response time does not reveal whether the lane exists.
  if not values[1] then
    call('HMGET', ctx.profile_key, 'schema')
  end
  for n, field in ipairs(FIELDS) do
    lane[field] = values[n] or ''
  end
  return lane.state ~= '' and lane or nil
end

-- Returns the values of the named fields of a lane, with '' for those that are unset.
function Lanes.read_fields(ctx, lane_id, fields)
  local values = call('HMGET', ctx.prefix .. 'lane:' .. lane_id, unpack(fields))
  for n = 1, #values do
    values[n] = values[n] or ''
  end
  return values
end

-- Whether the caller sees every lane, as a conductor or through the wildcard grant. Any other caller needs a grant for
-- a lane's project, and must be in the lane's quorum.
function Lanes.sees_all(ctx)
  return ctx.conductor or ctx.has_wildcard
end

-- Whether the caller is a participant of the quorum.
function Lanes.joined(ctx, quorum_id)
  return call('HEXISTS', ctx.prefix .. 'joined:' .. ctx.actor, quorum_id) == 1
end

-- Like `read`, but also returns nil for a lane that the caller may not see.
function Lanes.read_visible(ctx, lane_id)
  local lane = Lanes.read(ctx, lane_id)
  if Lanes.sees_all(ctx) then
    return lane
  end
  local granted = Auth.granted(ctx, lane and lane.project or '')
  local joined = Lanes.joined(ctx, lane and lane.quorum_id or '')
  return granted and joined and lane or nil
end

-- Whether the caller may see a lane whose project is already known.
function Lanes.sees(ctx, project, lane_id)
  return Lanes.sees_all(ctx) or Auth.granted(ctx, project) and Lanes.read_visible(ctx, lane_id) ~= nil
end

-- Whether the lane has an event after `version`, the number of the last event that the caller saw. '' accepts any.
function Lanes.has_changed_since(lane, version)
  return (version or '') ~= '' and version ~= lane.last_event
end

function Lanes.index_key(ctx, state, scope, name)
  return ctx.prefix .. 'lanes:' .. state .. ':' .. scope .. ':' .. name
end

-- Adds the lane to the indexes of `state`, and removes it from those of its previous state, if it has one.
function Lanes.index(ctx, lane, state)
  for scope, name in pairs({ all = '', project = lane.project, quorum = lane.quorum_id }) do
    if lane.state then
      call('ZREM', Lanes.index_key(ctx, lane.state, scope, name), lane.id)
    end
    call('ZADD', Lanes.index_key(ctx, state, scope, name), lane.seq, lane.id)
  end
end

-- Sets `field`, which is 'state', 'review_state' or 'merge_state', and records the event. Returns the script's reply.
function Lanes.change(ctx, lane, event_name, field, value)
  local event = Events.record(
    ctx,
    event_name,
    lane.id,
    { project = lane.project, from = lane[field], to = value, prev = lane.last_event }
  )
  call('HSET', lane.key, field, value, 'changed_at', ctx.now_text, 'last_event', event)
  Idempotency.store(ctx, value)
  return { 'written', value }
end

return Lanes
