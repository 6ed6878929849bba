-- Returns a lane that is visible to the caller, or in which it holds the live lease of the given job.
-- Flags:     no-writes
-- Arguments: lane ID, job ID or '', the number of the note to continue after ('' reads no notes), field names
-- Reply:     time, the fields' values ('' if unset), the number of notes, a page of their entries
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
  local values = redis.call('HMGET', ctx.prefix .. 'lane:' .. lane_id, ...)
  for n = 1, #values do
    values[n] = values[n] or ''
  end
  -- A conductor sees every lane, but notes are content, like payloads.
  if notes_after == '' or not Auth.covers(ctx, lane.project) then
    return { ctx.now_text, values, 0, {} }
  end
  return { ctx.now_text, values, Notes.count(ctx, lane_id), Notes.page(ctx, lane_id, tonumber(notes_after)) }
end)
