-- Returns a lane's fields and notes. The caller must be allowed to see the lane, or hold a live lease on the given job
-- of that lane.
-- Flags:     no-writes
-- Arguments: lane ID, job ID or '', the number of the note to continue after ('' reads no notes), field names
-- Reply:     time, the fields' values ('' if unset), the number of notes, a page of notes. The last two are 0 and empty
--            if the caller asked for no notes, or has no grant for the lane's project
-- Errors:    UNKNOWN_LANE
-- Cost:      O(fields + Limits.note_page)
local Auth = require('lib.auth')
local Lanes = require('lib.lanes')
local Notes = require('lib.notes')
local Script = require('entry.script')
local Views = require('engine.views.views')

local function holds_lease(ctx, lane_id, job_id)
  local job = job_id ~= '' and Views.job(ctx, job_id)
  return job and job.lane_id == lane_id and job.status == 'claimed' and job.owner == ctx.actor
end

return Script.query(function(ctx, lane_id, job_id, notes_after, ...)
  local read = holds_lease(ctx, lane_id, job_id) and Lanes.read or Lanes.read_visible
  local lane = read(ctx, lane_id)
  if not lane then
    return nil, 'UNKNOWN_LANE'
  end
  local values = Lanes.read_fields(ctx, lane_id, { ... })
  -- Return notes only if the caller has a grant for the lane's project, as with payloads. This also applies to a
  -- conductor, which needs no grant to see the lane itself.
  if notes_after == '' or not Auth.covers(ctx, lane.project) then
    return { ctx.now_text, values, 0, {} }
  end
  return { ctx.now_text, values, Notes.count(ctx, lane_id), Notes.page(ctx, lane_id, tonumber(notes_after)) }
end)
