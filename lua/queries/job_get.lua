-- Returns a job, its errors, its result and the start of its payload.
-- Flags:     no-writes
-- Arguments: job ID, number of payload bytes
-- Reply:     time, the job's row (see engine.views), its progress,
--            the start of its payload, the payload's size, its errors, its result
-- Errors:    JOB_NOT_FOUND
-- Cost:      O(bytes returned)
local Failures = require('engine.failures')
local Results = require('engine.results')
local Script = require('lib.script')
local Views = require('engine.views')

local function read_progress(ctx, job)
  local stored = job.status == 'claimed' and redis.call('HGET', ctx.prefix .. 'job:' .. job.id, 'progress') or ''
  local fence, progress = stored:match('^(%d+) (.*)')
  return fence == job.fence and progress or ''
end

return Script.query(function(ctx, job_id, bytes)
  local job = Views.job(ctx, job_id)
  if not job then return nil, 'JOB_NOT_FOUND' end
  local key = ctx.prefix .. 'payload:' .. job_id
  local size = tonumber(redis.pcall('STRLEN', key)) or 0
  local payload = size > 0 and bytes ~= '0' and redis.call('GETRANGE', key, 0, bytes - 1) or ''
  local errors = Failures.read(ctx, job_id)
  return { ctx.now_text, Views.row(ctx, job), read_progress(ctx, job), payload, size, errors, Results.read(ctx, job) }
end)
