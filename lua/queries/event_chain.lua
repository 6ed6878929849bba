-- Returns one page of an entity's events, newest first. If the type is '' and several entities share the ID, their
-- events come one entity after another.
-- Flags:     no-writes
-- Arguments: cursor; count; 'job', 'lane', or '' for any type (operators only); entity ID; an event number (only later
--            events are returned)
-- Reply:     time, next cursor ('' at the end), whether there may be more (1 or 0), stream entries
-- Errors:    JOB_NOT_FOUND, UNKNOWN_LANE; for other types, UNAUTHENTICATED if the caller is not an operator
-- Cost:      O(log N) per event, for at most MAX_EVENTS
local Context = require('lib.context')
local History = require('lib.history')
local Lanes = require('lib.lanes')
local Script = require('entry.script')
local Views = require('engine.views.views')
local int = require('lib.codec').int

local MAX_EVENTS = 200
local TYPES = { 'job', 'lane', 'kind', 'principal', 'quorum', 'task', 'token', 'project' }

-- Returns the event numbers to read next, from the cursor or else from the entity's `last_event`. There can be several,
-- because entities of different types can share a name, and each has its own chain of events.
local function chain_heads(ctx, entity_type, entity_id, cursor)
  local keys = {}
  local heads = {}
  for number in cursor:gmatch('%d+') do
    heads[#heads + 1] = number
  end
  if heads[1] then
    return heads
  end
  for n, name in ipairs(entity_type == '' and TYPES or { entity_type }) do
    keys[n] = ctx.prefix .. name .. ':' .. entity_id
  end
  if entity_type == '' and entity_id == Context.profile_name(ctx) then
    keys[#keys + 1] = ctx.profile_key
  end
  for _, key in ipairs(keys) do
    heads[#heads + 1] = redis.call('HGET', key, 'last_event') or nil
  end
  return heads
end

return Script.query(function(ctx, cursor, count, entity_type, entity_id, floor)
  if entity_type == 'job' then
    if not Views.job(ctx, entity_id) then
      return nil, 'JOB_NOT_FOUND'
    end
  elseif entity_type == 'lane' then
    if not Lanes.read_visible(ctx, entity_id) then
      return nil, 'UNKNOWN_LANE'
    end
  elseif not ctx.operator then
    return nil, 'UNAUTHENTICATED'
  end
  local heads = chain_heads(ctx, entity_type, entity_id, cursor)
  local entries = {}
  while heads[1] and #entries < math.min(MAX_EVENTS, tonumber(count)) do
    local event = History.get(ctx, tonumber((table.remove(heads))))
    -- Check that the event belongs to the requested entity, because a forged cursor could point to any event.
    if
      event
      and event.entity_id == entity_id
      and event.name:sub(1, #entity_type) == entity_type
      and event.number > (tonumber(floor) or 0)
    then
      entries[#entries + 1] = event.entry
      if event.prev and event.prev < event.number then
        heads[#heads + 1] = int(event.prev)
      end
    end
  end
  return { ctx.now_text, table.concat(heads, ' '), heads[1] and 1 or 0, entries }
end)
