-- Fails an unfinished job, even if it is claimed. The caller must be an operator or a conductor. Unless the call is an
-- operator action (see `Script.scoped`), a conductor also needs an explicit grant for the job's project.
-- Flags:     allow-oom
-- Arguments: job ID, reason; optionally an event number. If that is not the job's latest event, the call fails with
--            JOB_CHANGED. '0' skips this check
-- Reply:     effect (such as 'written')
-- Errors:    DENIED, JOB_NOT_FOUND, JOB_ALREADY_TERMINAL, JOB_CHANGED
-- Cost:      O(log N), and one step of cascade.lua
-- Retry:     returns the first result
local Auth = require('lib.auth')
local Cascade = require('engine.lifecycle.cascade')
local Idempotency = require('lib.idempotency')
local Index = require('engine.lifecycle.index')
local Records = require('engine.store.records')
local Script = require('entry.script')
local Transitions = require('engine.lifecycle.transitions')

return Script.scoped(Index.buffered(function(ctx, job_id, reason, event)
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
  if Records.is_finished(job) then
    return nil, 'JOB_ALREADY_TERMINAL'
  end
  if event and event ~= '0' and event ~= job.last_event then
    return nil, 'JOB_CHANGED'
  end

  Transitions.cancel(ctx, job, reason ~= '' and reason or nil)
  Idempotency.store(ctx, '')
  Cascade.step(ctx)
  return { 'written' }
end))
