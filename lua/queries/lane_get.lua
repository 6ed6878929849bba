-- Returns a lane that is visible to the caller, or in which it holds the live lease of the given job.
-- Flags:     no-writes
-- Arguments: lane ID, job ID or '', field names
-- Reply:     time, the fields' values ('' if unset)
-- Errors:    UNKNOWN_LANE
-- Cost:      O(fields)
local Lanes = require('lib.lanes')
local Script = require('lib.script')
local Views = require('engine.views')

local function holds_lease(ctx, lane_id, job_id)
  local job = job_id ~= '' and Views.job(ctx, job_id)
  return job and job.lane_id == lane_id and job.status == 'claimed' and job.owner == ctx.actor
end

return Script.query(function(ctx, lane_id, job_id, ...)
  local read = holds_lease(ctx, lane_id, job_id) and Lanes.read or Lanes.read_visible
  if not read(ctx, lane_id) then return nil, 'UNKNOWN_LANE' end
  local values = redis.call('HMGET', ctx.prefix .. 'lane:' .. lane_id, ...)
  for n = 1, #values do values[n] = values[n] or '' end
  return { ctx.now_text, values }
end)
