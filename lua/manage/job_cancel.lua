-- Fails an unfinished job, even if it is claimed. The caller must be an operator or a conductor. Unless the call is an
-- operator action (see `Script.scoped`), a conductor also needs an explicit grant for the job's project.
-- Flags:     allow-oom
-- Arguments: job ID, reason; optionally an event number. If that is not the job's latest event, the call fails with
--            JOB_CHANGED. '0' skips this check
-- Reply:     effect (such as 'written')
-- Errors:    DENIED, JOB_NOT_FOUND, JOB_ALREADY_TERMINAL, JOB_CHANGED
-- Cost:      O(log N), and one step of cascade.lua
-- Retry:     returns the first result
local Cascade = require('engine.lifecycle.cascade')
local Guards = require('entry.guards')
local Idempotency = require('lib.idempotency')
local Index = require('engine.lifecycle.index')
local Records = require('engine.store.records')
local Script = require('entry.script')
local Transitions = require('engine.lifecycle.transitions')

local function cancel(ctx, job, reason, event)
  if Records.is_finished(job) then
    return nil, 'JOB_ALREADY_TERMINAL'
  end
  if Guards.has_changed_since(job, event) then
    return nil, 'JOB_CHANGED'
  end

  Transitions.cancel(ctx, job, reason ~= '' and reason or nil)
  Idempotency.store(ctx, '')
  Cascade.step(ctx)
  return { 'written' }
end

return Script.scoped(Index.buffered(Guards.job_action(cancel)))
