-- Changes a lane's execution state.
-- Flags:     none
-- Arguments: lane ID, state, the lane's expected version or ''
-- Reply:     effect (such as 'written'), state; just 'unchanged' if the lane has a newer version
-- Errors:    DENIED, UNKNOWN_LANE (also for an unknown state), ILLEGAL_LANE_TRANSITION
-- Cost:      O(log N)
-- Retry:     returns the first result
local Lanes = require('lib.lanes')
local Notes = require('lib.notes')
local Script = require('entry.script')

local ALLOWED_FROM = {
  open = {},
  in_progress = { open = true },
  done = { in_progress = true },
  failed = { in_progress = true },
  cancelled = { open = true, in_progress = true },
}

return Script.tool(function(ctx, lane_id, state, version)
  if ctx.replay then
    return { 'replayed', ctx.replay }
  end
  if not ctx.conductor then
    return nil, 'DENIED role'
  end
  local lane = Lanes.read(ctx, lane_id)
  if not (lane and ALLOWED_FROM[state]) then
    return nil, 'UNKNOWN_LANE'
  end
  if Lanes.has_changed_since(lane, version) then
    return { 'unchanged' }
  end
  if not ALLOWED_FROM[state][lane.state] then
    return nil, 'ILLEGAL_LANE_TRANSITION ' .. lane.state
  end

  local reply = Lanes.change(ctx, lane, 'lane.state_changed', 'state', state)
  Lanes.index(ctx, lane, state)
  if state == 'failed' or state == 'cancelled' then
    Notes.expire(ctx, lane_id)
  end
  return reply
end)
