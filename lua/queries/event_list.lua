-- Lists the events that the caller may see. A caller without the wildcard grant sees only events of jobs and lanes.
-- Flags:     no-writes
-- Arguments: cursor; count; 'back' or ''; filters as JSON: event (the start of its name), project, actor,
--            entity (its ID)
-- Reply:     time, next cursor, whether there may be more (1 or 0), stream entries
-- Cost:      O(log N + MAX_SCANNED)
local Auth = require('lib.auth')
local History = require('lib.history')
local Lanes = require('lib.lanes')
local Script = require('entry.script')
local int = require('lib.codec').int

local MAX_EVENTS = 200
local MAX_SCANNED = 1000

local function is_visible(ctx, event)
  return ctx.has_wildcard
    or event.name:find('^job%.') and Auth.covers(ctx, event.project)
    or event.name:find('^lane%.') and Lanes.sees(ctx, event.project, event.entity_id)
end

-- Whether an event is in an entity's chain (see event_chain.lua). Those of a holder with the same name are not, and
-- neither are those of a deleted job with the same ID.
local function is_of_entity(ctx, event, entity_id)
  if event.entity_id == entity_id and event.name:find('^job%.') then
    return event.number >= (tonumber(redis.call('ZSCORE', ctx.prefix .. 'jobs', entity_id)) or math.huge)
  end
  return event.entity_id == entity_id and not event.name:find('^holder%.')
end

local function matches(ctx, event, filters)
  return (not filters.event or filters.event == event.name:sub(1, #filters.event))
    and (not filters.project or filters.project == event.project)
    and (not filters.actor or filters.actor == event.caller:match('^[^\t]*'))
    and (not filters.entity or is_of_entity(ctx, event, filters.entity))
end

return Script.query(function(ctx, cursor, count, direction, filters)
  count = math.min(MAX_EVENTS, tonumber(count))
  filters = cjson.decode(filters)
  local entries = {}
  local scanned = 0
  for event in History.scan(ctx, cursor, direction == 'back') do
    cursor = int(event.number)
    scanned = scanned + 1
    if matches(ctx, event, filters) and is_visible(ctx, event) then
      entries[#entries + 1] = event.entry
    end
    if #entries == count or scanned == MAX_SCANNED then
      return { ctx.now_text, cursor, 1, entries }
    end
  end
  return { ctx.now_text, cursor, 0, entries }
end)
