-- Queues a failed or exhausted job again, with all its attempts. A token must be a conductor's.
-- Flags:     none
-- Arguments: job ID; a fence that must still be the job's ('0' if it was never claimed), or ''
-- Reply:     effect
-- Errors:    DENIED, JOB_NOT_FOUND, LEASE_EXPIRED, JOB_NOT_REQUEUEABLE
-- Cost:      O(log N)
-- Retry:     returns the first result
local Idempotency = require('lib.idempotency')
local Index = require('engine.index')
local Records = require('engine.records')
local Script = require('lib.script')
local Transitions = require('engine.transitions')

local function is_exhausted(ctx, job)
  return not Records.is_finished(job) and not Records.has_live_lease(ctx, job)
    and not Index.has_attempts_left(job.attempts, job.max_attempts)
end

return Script.operator(Index.buffered(function(ctx, job_id, fence)
  if not ctx.conductor then return nil, 'DENIED' end
  if ctx.replay then return { 'replayed' } end
  local job = Records.read_visible(ctx, job_id)
  if not job then return nil, 'JOB_NOT_FOUND' end
  if fence ~= '' and fence ~= (job.fence or '0') then return nil, 'LEASE_EXPIRED' end
  if job.state ~= 'failed' and not is_exhausted(ctx, job) then return nil, 'JOB_NOT_REQUEUEABLE' end

  Transitions.requeue(ctx, job)
  Idempotency.store(ctx, '')
  return { 'written' }
end), { tokens = true })
