-- Stores a message for a job that has not ended (see values.lua), and makes the job due if it is deferred. If it is
-- running, its deferral will have no delay. Needs the same rights as job_cancel.
-- Flags:     allow-oom
-- Arguments: job ID; name; JSON; optionally the expected number of the job's last event ('0' for any)
-- Reply:     effect (such as 'written'); 'sent', or 'duplicate' if the job has this message already, and then a space
--            and the name of another message if the job waits for one. If it has another text under the name:
--            'unchanged', 'different' and that text, which may be another spelling of the value
-- Errors:    DENIED, INVALID_ARGUMENT, JOB_NOT_FOUND, JOB_ALREADY_TERMINAL, JOB_CHANGED, MESSAGE_REFUSED,
--            LIMIT_REACHED, QUOTA_EXCEEDED
-- Cost:      O(log N), plus the size of the message
-- Retry:     returns the first result
local Guards = require('entry.guards')
local Idempotency = require('lib.idempotency')
local Inbox = require('engine.store.inbox')
local Index = require('engine.lifecycle.index')
local Records = require('engine.store.records')
local Script = require('entry.script')
local Values = require('engine.store.values')
local Waits = require('engine.lifecycle.waits')

local function report(ctx, job, outcome)
  local awaited = Inbox.awaited(ctx, job)
  local result = awaited and outcome .. ' ' .. awaited or outcome
  Idempotency.store(ctx, result)
  return { 'written', result }
end

local function send(ctx, job, name, text, event)
  local problem = Values.validate(name, text)
  if problem then
    return nil, problem
  end
  if Records.is_finished(job) then
    return nil, Records.finished_error(job)
  end
  if Records.is_exhausted(ctx, job) then
    return nil, 'JOB_ALREADY_TERMINAL exhausted'
  end
  -- Any run since then may have changed the question that the sender is answering.
  if Guards.has_changed_since(job, event) then
    return nil, 'JOB_CHANGED'
  end
  local field = 'message:' .. name
  local first = Values.get(ctx, job, field)
  if first == text then
    return report(ctx, job, 'duplicate')
  end
  if first then
    return { 'unchanged', 'different', first }
  end
  -- The job would never receive this message, and its sender must know that.
  if Values.get(ctx, job, 'wait:' .. name) == Values.TIMED_OUT then
    return nil, 'MESSAGE_REFUSED timed_out'
  end

  problem = Values.store(ctx, job, field, text, 'job.message_sent', name)
  if problem then
    return nil, problem
  end
  Waits.wake(ctx, job)
  return report(ctx, job, 'sent')
end

return Script.scoped(Index.buffered(Guards.job_action(send)))
