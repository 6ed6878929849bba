-- Records the outcome of merging a lane.
-- Flags:     none
-- Arguments: lane ID, outcome (merged, conflicted or skipped), result commit or '', the lane's expected version or ''
-- Reply:     effect (such as 'written'), merge state; just 'unchanged' if the lane has a newer version
-- Errors:    DENIED, UNKNOWN_LANE, LANE_NOT_MERGEABLE
-- Cost:      O(1)
-- Retry:     returns the first result
local Lanes = require('lib.lanes')
local Notes = require('lib.notes')
local Script = require('entry.script')

-- Returns the first condition for this outcome that the lane does not meet, if any.
local function unmet_gate(lane, outcome, commit)
  if lane.merge_state == 'merged' then
    return 'merged'
  end
  if outcome == 'skipped' then
    return lane.state == 'done' and 'skipped'
  end
  if outcome == 'conflicted' then
    return lane.state ~= 'in_progress' and lane.state ~= 'done' and 'conflicted'
  end
  if lane.state ~= 'done' then
    return 'state'
  end
  if lane.review_state ~= 'approved' then
    return 'review'
  end
  return commit == '' and 'commit'
end

return Script.tool(function(ctx, lane_id, outcome, commit, version)
  if ctx.replay then
    return { 'replayed', ctx.replay }
  end
  if not ctx.conductor then
    return nil, 'DENIED role'
  end
  local lane = Lanes.read(ctx, lane_id)
  if not lane then
    return nil, 'UNKNOWN_LANE'
  end
  if Lanes.has_changed_since(lane, version) then
    return { 'unchanged' }
  end
  local gate = unmet_gate(lane, outcome, commit)
  if gate then
    return nil, 'LANE_NOT_MERGEABLE ' .. gate
  end

  local reply = Lanes.change(ctx, lane, 'lane.merged', 'merge_state', outcome)
  if commit ~= '' then
    redis.call('HSET', lane.key, 'result_commit', commit)
  end
  if outcome == 'merged' then
    Notes.expire(ctx, lane_id)
  end
  return reply
end)
