-- Submits a lane for review, or records the verdict.
-- Flags:     none
-- Arguments: lane ID, decision (submit, approve or request-changes), the lane's expected version or ''; optionally
--            a comment, which becomes a note
-- Reply:     effect (such as 'written'), review state; just 'unchanged' if the lane has a newer version
-- Errors:    DENIED, UNKNOWN_LANE, REVIEW_CLOSED, NOTHING_UNDER_REVIEW; with a comment, LIMIT_REACHED
-- Cost:      O(1)
-- Retry:     returns the first result
local Lanes = require('lib.lanes')
local Notes = require('lib.notes')
local Script = require('entry.script')

local STATE_AFTER = { submit = 'pending', approve = 'approved', ['request-changes'] = 'changes_requested' }

return Script.tool(function(ctx, lane_id, decision, version, comment)
  if ctx.replay then
    return { 'replayed', ctx.replay }
  end
  if decision ~= 'submit' and not ctx.conductor then
    return nil, 'DENIED role'
  end
  local lane = Lanes.read_visible(ctx, lane_id)
  if not lane then
    return nil, 'UNKNOWN_LANE'
  end
  if Lanes.has_changed_since(lane, version) then
    return { 'unchanged' }
  end
  if decision == 'submit' then
    if not ctx.conductor and lane.assignee ~= ctx.actor then
      return nil, 'DENIED assignee'
    end
    if lane.review_state ~= '' and lane.review_state ~= 'changes_requested' then
      return nil, 'REVIEW_CLOSED ' .. lane.review_state
    end
  elseif lane.review_state ~= 'pending' then
    return nil, lane.review_state == 'approved' and 'NOTHING_UNDER_REVIEW approved' or 'NOTHING_UNDER_REVIEW submit'
  end
  if comment and not Notes.may_write(ctx, lane) then
    return nil, 'DENIED note'
  end
  if comment and Notes.is_full(ctx, lane_id) then
    return nil, 'LIMIT_REACHED notes'
  end

  if comment then
    Notes.append(ctx, lane, '', comment)
  end
  return Lanes.change(ctx, lane, 'lane.reviewed', 'review_state', STATE_AFTER[decision])
end)
