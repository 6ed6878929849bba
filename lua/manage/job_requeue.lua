-- Queues a failed or exhausted job again, with 0 attempts and no deadline, and begins to revive its dependents. Needs
-- the same rights as job_cancel.
-- Flags:     allow-oom
-- Arguments: job ID; the job's expected fence ('0' if it was never claimed, '' for any); optionally the expected number
--            of the job's last event ('0' for any); 'from_start' to drop its values and batches; 'filtered' if the
--            caller has named neither the job nor its batch; 'ignore_parents' to run it although parents have failed
-- Reply:     effect (such as 'written'); the report of revival.lua
-- Errors:    DENIED, JOB_NOT_FOUND, LEASE_EXPIRED, JOB_NOT_RETRYABLE, JOB_CHANGED, PARENT_FAILED, UNIQUE_KEY_IN_USE,
--            QUOTA_EXCEEDED, BATCH_CANCELLED
-- Cost:      O(log N), one step of revival.lua, and one of cascade.lua
-- Retry:     returns the first result
local BatchCancellation = require('engine.lifecycle.batch_cancellation')
local Cascade = require('engine.lifecycle.cascade')
local Dependencies = require('engine.store.dependencies')
local Events = require('lib.events')
local Guards = require('entry.guards')
local Idempotency = require('lib.idempotency')
local Index = require('engine.lifecycle.index')
local Records = require('engine.store.records')
local Revival = require('engine.lifecycle.revival')
local Script = require('entry.script')
local Transitions = require('engine.lifecycle.transitions')
local Values = require('engine.store.values')
local Waits = require('engine.lifecycle.waits')

local MAX_NAMED = 10

-- Returns the reason for the history, or nil if no parent is ignored.
local function describe_ignored(parent_ids)
  local named = table.concat(parent_ids, ', ', 1, math.min(#parent_ids, MAX_NAMED))
  local others = #parent_ids > MAX_NAMED and ' and ' .. #parent_ids - MAX_NAMED .. ' more' or ''
  return parent_ids[1] and 'ignoring its failed parents: ' .. named .. others
end

-- Makes a queued job start from nothing. The step of revival.lua that follows cancels its batches.
local function start_anew(ctx, job)
  Values.drop(ctx, job)
  redis.call('HSET', job.key, 'extended', '1', 'start', Events.newest(ctx))
  redis.call('HDEL', job.key, 'batches')
end

local function report_retry(ctx)
  local report = Revival.step(ctx)
  Idempotency.store(ctx, report)
  Cascade.step(ctx)
  return { 'written', report }
end

-- Handles the retry of a job that a parent's retry has brought back already.
local function confirm_revival(ctx, job, from_start)
  Transitions.remove_deadline(ctx, job)
  if from_start == 'from_start' and job.state == 'queued' then
    start_anew(ctx, job)
    Waits.wake(ctx, job)
    Dependencies.parent_retried(ctx, job.id)
  end
  return report_retry(ctx)
end

local function requeue(ctx, job, fence, event, from_start, selection, ignore_parents)
  local is_retryable = job.state == 'failed' or Records.is_exhausted(ctx, job)
  -- A parent's retry has brought the job back already. Its own retry succeeds once, even if it has run since, so that a
  -- script can retry a parent and then the dependents that it saw fail.
  if not is_retryable and redis.call('HDEL', job.key, 'revived') == 1 then
    return confirm_revival(ctx, job, from_start)
  end
  if fence ~= '' and fence ~= (job.fence or '0') then
    return nil, 'LEASE_EXPIRED'
  end
  if not is_retryable then
    return nil, 'JOB_NOT_RETRYABLE'
  end
  if Guards.has_changed_since(job, event) then
    return nil, 'JOB_CHANGED'
  end
  -- The only filter that selects a job which its batch has cancelled is the cause, and that names the batch.
  local cancelled_batch = BatchCancellation.find(ctx, job)
  if cancelled_batch and selection == 'filtered' and not BatchCancellation.has_cancelled(ctx, job.id) then
    return nil, 'BATCH_CANCELLED'
  end
  local ignored = ignore_parents == 'ignore_parents' and Dependencies.ignore_failed(ctx, job) or {}
  local problem = Revival.admit(ctx, job)
  if problem then
    return nil, problem
  end

  Transitions.remove_deadline(ctx, job)
  if ignored[1] then
    Dependencies.store_ignored(ctx, job, ignored)
  end
  Transitions.requeue(ctx, job, describe_ignored(ignored))
  if from_start == 'from_start' then
    start_anew(ctx, job)
  end
  if cancelled_batch then
    BatchCancellation.spare(ctx, cancelled_batch, job)
  end
  return report_retry(ctx)
end

return Script.scoped(Index.buffered(Guards.job_action(requeue)))
