-- Adds a note to a lane, in any state. It records no event and leaves the lane's hash as it is.
-- Flags:     none
-- Arguments: lane ID, text, key or ''
-- Reply:     effect (such as 'written'), the note's number, 1 if the lane already had a note with the key or else 0
-- Errors:    DENIED, UNKNOWN_LANE, LIMIT_REACHED
-- Cost:      O(1); with a key, O(size of the lane's notes), which is at most Limits.notes * Limits.note
-- Retry:     returns the first result
local Idempotency = require('lib.idempotency')
local Lanes = require('lib.lanes')
local Notes = require('lib.notes')
local Script = require('entry.script')

local function store_result(ctx, number, duplicate)
  Idempotency.store(ctx, string.format('%d %d', number, duplicate))
  return { 'written', number, duplicate }
end

return Script.tool(function(ctx, lane_id, text, key)
  if ctx.replay then
    local number, duplicate = ctx.replay:match('^(%d+) (%d)$')
    return { 'replayed', tonumber(number), tonumber(duplicate) }
  end
  if key ~= '' and not ctx.conductor then
    return nil, 'DENIED key'
  end
  local lane = Lanes.read_visible(ctx, lane_id)
  if not lane then
    return nil, 'UNKNOWN_LANE'
  end
  if not Notes.may_write(ctx, lane) then
    return nil, 'DENIED note'
  end
  local existing = key ~= '' and Notes.find(ctx, lane_id, key)
  -- A note with this key exists, so return its number. Storing the result makes this call a write, so the client's
  -- durability check runs, and also covers the earlier write of that note.
  if existing then
    return store_result(ctx, existing, 1)
  end
  if Notes.is_full(ctx, lane_id) then
    return nil, 'LIMIT_REACHED notes'
  end

  return store_result(ctx, Notes.append(ctx, lane, key, text), 0)
end)
