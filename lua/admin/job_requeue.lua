-- Queues a failed or exhausted job again, with all its attempts. A principal needs the rights of job_create.
-- Flags:     none
-- Arguments: job ID; a fence that must still be the job's ('0' if it was never claimed), or ''
-- Reply:     effect
-- Errors:    DENIED, JOB_NOT_FOUND, LEASE_EXPIRED, JOB_NOT_REQUEUEABLE, UNIQUE_KEY_IN_USE
-- Cost:      O(log N), and one step of engine.cascade
-- Retry:     returns the first result
local Auth = require('lib.auth')
local Cascade = require('engine.cascade')
local Idempotency = require('lib.idempotency')
local Index = require('engine.index')
local Records = require('engine.records')
local Script = require('lib.script')
local Transitions = require('engine.transitions')
local Unique = require('engine.unique')

return Script.scoped(Index.buffered(function(ctx, job_id, fence)
  if not ctx.conductor then return nil, 'DENIED' end
  if ctx.replay then return { 'replayed' } end
  local job = Records.read_visible(ctx, job_id)
  if not job then return nil, 'JOB_NOT_FOUND' end
  if not (ctx.operator or Auth.granted(ctx, job.project)) then return nil, 'DENIED' end
  if fence ~= '' and fence ~= (job.fence or '0') then return nil, 'LEASE_EXPIRED' end
  if job.state ~= 'failed' and not Records.is_exhausted(ctx, job) then return nil, 'JOB_NOT_REQUEUEABLE' end
  if job.unique_key and Unique.holder(ctx, job.project, job.kind, job.unique_key) then
    return nil, 'UNIQUE_KEY_IN_USE'
  end

  Transitions.requeue(ctx, job)
  Idempotency.store(ctx, '')
  Cascade.step(ctx)
  return { 'written' }
end))
