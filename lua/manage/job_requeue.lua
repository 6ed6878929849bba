-- Queues a failed or exhausted job again, and resets its attempts to 0. Needs the same rights as job_cancel.
-- Flags:     allow-oom
-- Arguments: job ID; the job's expected fence ('0' if it was never claimed, '' for any); optionally the expected number
--            of the job's last event ('0' for any)
-- Reply:     effect (such as 'written')
-- Errors:    DENIED, JOB_NOT_FOUND, LEASE_EXPIRED, JOB_NOT_RETRYABLE, JOB_CHANGED, UNIQUE_KEY_IN_USE, QUOTA_EXCEEDED
-- Cost:      O(log N), and one step of cascade.lua
-- Retry:     returns the first result
local Auth = require('lib.auth')
local Cascade = require('engine.lifecycle.cascade')
local Controls = require('engine.scheduling.controls')
local Idempotency = require('lib.idempotency')
local Index = require('engine.lifecycle.index')
local Records = require('engine.store.records')
local Script = require('entry.script')
local Transitions = require('engine.lifecycle.transitions')
local Unique = require('engine.store.unique')

return Script.scoped(Index.buffered(function(ctx, job_id, fence, event)
  if not ctx.conductor then
    return nil, 'DENIED role'
  end
  if ctx.replay then
    return { 'replayed' }
  end
  local job = Records.read_visible(ctx, job_id)
  if not job then
    return nil, 'JOB_NOT_FOUND'
  end
  if not (ctx.operator_action or Auth.granted(ctx, job.project)) then
    return nil, 'DENIED grant'
  end
  if fence ~= '' and fence ~= (job.fence or '0') then
    return nil, 'LEASE_EXPIRED'
  end
  if job.state ~= 'failed' and not Records.is_exhausted(ctx, job) then
    return nil, 'JOB_NOT_RETRYABLE'
  end
  if event and event ~= '0' and event ~= job.last_event then
    return nil, 'JOB_CHANGED'
  end
  if Unique.holds_key(job) and Unique.holder(ctx, job.project, job.kind, job.unique_key) then
    return nil, 'UNIQUE_KEY_IN_USE'
  end
  if job.state == 'failed' then -- an exhausted job is unfinished, so it already counts toward the project's quotas
    local problem = Controls.charge_requeue(ctx, job)
    if problem then
      return nil, problem
    end
  end

  Transitions.requeue(ctx, job)
  Idempotency.store(ctx, '')
  Cascade.step(ctx)
  return { 'written' }
end))
