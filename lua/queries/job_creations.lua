-- Returns the numbers of the events that have created some jobs. Unlike `created_at`, those are never equal.
-- Flags:     no-writes
-- Arguments: job IDs...
-- Reply:     per job, the number; 0 for a job that is missing or outside the caller's grants
-- Errors:    INVALID_ARGUMENT
-- Cost:      O(1) per job, for at most Limits.chunk_jobs jobs
local Limits = require('limits')
local Records = require('engine.store.records')
local Script = require('entry.script')

return Script.query(function(ctx, ...)
  if select('#', ...) > Limits.chunk_jobs then
    return nil, 'INVALID_ARGUMENT batch'
  end
  local numbers = {}
  for n, job_id in ipairs({ ... }) do
    numbers[n] = Records.read_visible(ctx, job_id) and tonumber(redis.call('ZSCORE', ctx.prefix .. 'jobs', job_id)) or 0
  end
  return numbers
end)
