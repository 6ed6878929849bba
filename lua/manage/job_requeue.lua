-- Queues a failed or exhausted job again, with 0 attempts and no deadline, and begins to revive its dependents. Needs
-- the same rights as job_cancel.
-- Flags:     allow-oom
-- Arguments: job ID; the job's expected fence ('0' if it was never claimed, '' for any); optionally the expected number
--            of the job's last event ('0' for any); 'from_start' to drop its values; 'filtered' if the caller has
--            named neither the job nor its batch; 'ignore_parents' to run it although some of its parents have failed
-- Reply:     effect (such as 'written'); the report of revival.lua
-- Errors:    DENIED, JOB_NOT_FOUND, LEASE_EXPIRED, JOB_NOT_RETRYABLE, JOB_CHANGED, PARENT_FAILED, UNIQUE_KEY_IN_USE,
--            QUOTA_EXCEEDED, BATCH_CANCELLED
-- Cost:      O(log N), one step of revival.lua, and one of cascade.lua
-- Retry:     returns the first result
local BatchCancellation = require('engine.lifecycle.batch_cancellation')
local Cascade = require('engine.lifecycle.cascade')
local Dependencies = require('engine.store.dependencies')
local Guards = require('entry.guards')
local Idempotency = require('lib.idempotency')
local Index = require('engine.lifecycle.index')
local Records = require('engine.store.records')
local Revival = require('engine.lifecycle.revival')
local Script = require('entry.script')
local Transitions = require('engine.lifecycle.transitions')
local Values = require('engine.store.values')

local MAX_NAMED = 10

-- Returns the reason for the history, or nil if no parent is ignored.
local function describe_ignored(parent_ids)
  local named = table.concat(parent_ids, ', ', 1, math.min(#parent_ids, MAX_NAMED))
  local others = #parent_ids > MAX_NAMED and ' and ' .. #parent_ids - MAX_NAMED .. ' more' or ''
  return parent_ids[1] and 'ignoring its failed parents: ' .. named .. others
end

local function requeue(ctx, job, fence, event, from_start, selection, ignore_parents)
  local is_retryable = job.state == 'failed' or Records.is_exhausted(ctx, job)
  -- A parent's retry has brought the job back already. Its own retry succeeds once, even if it has run since, so that a
  -- script can retry a parent and then the dependents that it saw fail.
  if not is_retryable and redis.call('HDEL', job.key, 'revived') == 1 then
    Transitions.remove_deadline(ctx, job)
    if from_start == 'from_start' and job.state == 'queued' then
      Values.drop(ctx, job)
    end
    Idempotency.store(ctx, '')
    return { 'written', '' }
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
    Values.drop(ctx, job)
  end
  if cancelled_batch then
    BatchCancellation.spare(ctx, cancelled_batch, job)
  end
  local report = Revival.step(ctx)
  Idempotency.store(ctx, report)
  Cascade.step(ctx)
  return { 'written', report }
end

return Script.scoped(Index.buffered(Guards.job_action(requeue)))
