-- Records the outcome of merging a lane.
-- Flags:     none
-- Arguments: lane ID, outcome (merged, conflicted or skipped), result commit or ''
-- Reply:     effect, merge state
-- Errors:    DENIED, UNKNOWN_LANE, LANE_NOT_MERGEABLE
-- Cost:      O(1)
-- Retry:     returns the first result
local Lanes = require('lib.lanes')
local Script = require('lib.script')

local function is_allowed(lane, outcome, commit)
  if lane.merge_state == 'merged' then return false end
  if outcome == 'merged' then return lane.state == 'done' and lane.review_state == 'approved' and commit ~= '' end
  if outcome == 'conflicted' then return lane.state == 'in_progress' or lane.state == 'done' end
  return lane.state ~= 'done'
end

return Script.tool(function(ctx, lane_id, outcome, commit)
  if ctx.replay then return { 'replayed', ctx.replay } end
  if not ctx.conductor then return nil, 'DENIED' end
  local lane = Lanes.read(ctx, lane_id)
  if not lane then return nil, 'UNKNOWN_LANE' end
  if not is_allowed(lane, outcome, commit) then return nil, 'LANE_NOT_MERGEABLE' end

  local reply = Lanes.change(ctx, lane, 'lane.merged', 'merge_state', outcome)
  if commit ~= '' then redis.call('HSET', lane.key, 'result_commit', commit) end
  return reply
end)
