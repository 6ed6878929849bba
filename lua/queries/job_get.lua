-- Returns a job, its details and the start of its payload.
-- Flags:     no-writes
-- Arguments: job ID, number of payload bytes
-- Reply:     time, the job's row and details (see views.lua), the start of its payload, the payload's size
-- Errors:    JOB_NOT_FOUND
-- Cost:      O(bytes returned)
local Script = require('entry.script')
local Views = require('engine.views.views')

return Script.query(function(ctx, job_id, bytes)
  local job = Views.job(ctx, job_id)
  if not job then
    return nil, 'JOB_NOT_FOUND'
  end
  local payload, size = Views.payload(ctx, job, bytes)
  local details = Views.details(ctx, job)
  return { ctx.now_text, Views.row(ctx, job), details, payload, size }
end)
