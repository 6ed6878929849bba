-- Fails an unfinished job, even if it is claimed. A principal needs the rights of job_create.
-- Flags:     allow-oom
-- Arguments: job ID, reason
-- Reply:     effect
-- Errors:    DENIED, JOB_NOT_FOUND, JOB_ALREADY_TERMINAL
-- Cost:      O(log N), and one step of engine.cascade
-- Retry:     returns the first result
local Auth = require('lib.auth')
local Cascade = require('engine.cascade')
local Idempotency = require('lib.idempotency')
local Index = require('engine.index')
local Records = require('engine.records')
local Script = require('lib.script')
local Transitions = require('engine.transitions')

return Script.scoped(Index.buffered(function(ctx, job_id, reason)
  if not ctx.conductor then return nil, 'DENIED' end
  if ctx.replay then return { 'replayed' } end
  local job = Records.read_visible(ctx, job_id)
  if not job then return nil, 'JOB_NOT_FOUND' end
  if not (ctx.operator or Auth.granted(ctx, job.project)) then return nil, 'DENIED' end
  if Records.is_finished(job) then return nil, 'JOB_ALREADY_TERMINAL' end

  Transitions.finish(ctx, job, 'failed', '', { reason = reason ~= '' and reason or nil })
  Idempotency.store(ctx, '')
  Cascade.step(ctx)
  return { 'written' }
end))
