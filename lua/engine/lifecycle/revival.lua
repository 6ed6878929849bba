-- Revives the dependents of a job that was retried: requeues those that failed only because of it, down the chain.
--
-- A retried parent has the field `reviving` until all its dependents have been visited (see dependencies.lua). A script
-- visits a bounded number, and the client continues with job_revive.lua. If the parent completes first, or the client
-- dies, cascade.lua revives the rest as it passes on the parent's completion.
--
-- A step's report is a list of `<ID> <status>`, separated by commas. A job's last entry counts. A status is:
--   revived   the job was requeued
--   more      the job is a parent whose dependents need another step
--   <code>    the job stays failed: 'batch_cancelled', 'parent_failed', 'ttl_expired', 'unique_key_in_use' or
--             'quota_exceeded'
--   doomed    the ID is that of a retried job's batch, which cannot complete
--   needs_retry   the job has opened a retried job's batch, and stays failed even if that batch completes
local BatchCancellation = require('engine.lifecycle.batch_cancellation')
local BatchParents = require('engine.lifecycle.batch_parents')
local Batches = require('engine.store.batches')
local Controls = require('engine.scheduling.controls')
local Dependencies = require('engine.store.dependencies')
local Events = require('lib.events')
local Records = require('engine.store.records')
local Transitions = require('engine.lifecycle.transitions')
local Unique = require('engine.store.unique')

local call = redis.call
local LINKS_PER_STEP = 100
local Revival = {}

-- Checks that a failed or exhausted job can be requeued, and charges it to its project's quota. Returns the error if
-- it cannot.
function Revival.admit(ctx, job)
  local parent_id, status = Dependencies.failed_parent(ctx, job)
  if parent_id then
    return 'PARENT_FAILED ' .. parent_id .. ' ' .. status
  end
  if Unique.holds_key(job) and Unique.holder(ctx, job.project, job.kind, job.unique_key) then
    return 'UNIQUE_KEY_IN_USE'
  end
  if job.state == 'failed' then -- an exhausted job is unfinished, so it already counts toward the project's quotas
    return Controls.charge_requeue(ctx, job)
  end
end

local function needs_parent(job, parent_id)
  return (job.blocked_by or ''):find(parent_id, 1, true) and not Dependencies.accepts_failure(job, parent_id)
end

-- Whether a job was failed by `Cascade.fail`. The reason alone does not tell, because whoever cancels a job can give
-- any text.
local function failed_as_dependent(job)
  local reason, cancelled = unpack(call('HMGET', job.key, 'reason', 'cancelled'))
  return not cancelled and (reason or ''):find('^dependency ')
end

-- Revives a dependent of a retried parent if it can. Returns its status for the report, or nil if the job did not fail
-- because of a parent. The event's actor is the system, because any client's call may run this code.
function Revival.visit(ctx, job, parent_id)
  if job.state ~= 'failed' or not needs_parent(job, parent_id) then
    return nil
  end
  if BatchCancellation.find(ctx, job) then
    return 'batch_cancelled'
  end
  if not failed_as_dependent(job) then
    return nil
  end
  local problem = Records.is_too_late(job, ctx.now) and 'TTL_EXPIRED' or Revival.admit(ctx, job)
  if problem then
    return problem:match('%S+'):lower()
  end
  local caller = ctx.caller
  ctx.caller = Events.SYSTEM_CALLER
  Transitions.requeue(ctx, job)
  ctx.caller = caller
  call('HSET', job.key, 'revived', '1')
  return 'revived'
end

local function count_parents(job)
  local count = 0
  for _ in Dependencies.parents(job) do
    count = count + 1
  end
  return count
end

-- Reads the first jobs of a list until `step.budget` is used up. A job counts once for each of its parents, because
-- requeueing it reads them all. Returns the readable jobs, by ID and in the order in which they failed, and how many
-- IDs it took.
local function read_jobs(ctx, step, job_ids)
  local jobs = {}
  local taken = 0
  while step.budget > 0 and taken < #job_ids do
    taken = taken + 1
    local job = Records.read(ctx, job_ids[taken])
    jobs[#jobs + 1] = job
    jobs[job_ids[taken]] = job
    step.budget = step.budget - math.max(1, count_parents(job or {}))
  end
  table.sort(jobs, function(a, b)
    return (tonumber(a.last_event) or 0) < (tonumber(b.last_event) or 0)
  end)
  return jobs, taken
end

-- Visits as many of a parent's dependents as `step.budget` allows, and returns whether any may be left.
local function visit_dependents(ctx, step, parent_id)
  local count = step.budget
  local job_ids = Dependencies.next_to_revive(ctx, parent_id, count)
  local jobs, taken = read_jobs(ctx, step, job_ids)
  local statuses = {}
  for _, job in ipairs(jobs) do
    statuses[job.id] = Revival.visit(ctx, job, parent_id)
    if statuses[job.id] then
      table.insert(step.report, job.id .. ' ' .. statuses[job.id])
    end
  end
  for n = 1, taken do
    if not jobs[job_ids[n]] and BatchParents.parent_retried(ctx, job_ids[n], parent_id) then
      statuses[job_ids[n]] = 'revived'
    end
  end
  if taken == #job_ids and taken < count then
    Dependencies.end_reviving(ctx, parent_id)
    return false
  end
  -- A revived job has moved to the end of the parent's dependents, so continue after the last job that has not.
  for n = taken, 1, -1 do
    if statuses[job_ids[n]] ~= 'revived' then
      Dependencies.save_reviving(ctx, parent_id, job_ids[n])
      break
    end
  end
  return true
end

-- Whether the caller can see a batch's filler, and that will not run again without a retry of its own. One that is
-- among the batch's dependents has had that retry already (see waits.lua).
local function needs_retry(ctx, batch)
  local job = batch.filler and Records.read_visible(ctx, batch.filler)
  if not (job and (job.state == 'failed' or Records.is_exhausted(ctx, job))) then
    return false
  end
  local follows_batch = batch.waiter_failed and call('ZSCORE', Dependencies.key(ctx, batch.id), job.id)
  return not follows_batch or call('HEXISTS', job.key, 'cancelled') == 1
end

-- Visits a bounded number of the dependents of `ctx.retried_parents`, to which each revived parent is added in turn.
-- Returns the report.
function Revival.step(ctx)
  local step = { budget = LINKS_PER_STEP, report = {} }
  for _, parent_id in ipairs(ctx.retried_parents or {}) do
    if step.budget <= 0 or visit_dependents(ctx, step, parent_id) then
      table.insert(step.report, parent_id .. ' more')
    end
  end
  for _, batch in ipairs(ctx.batches or {}) do
    if batch.is_retried and Batches.cannot_complete(batch) then
      table.insert(step.report, batch.id .. ' doomed')
    elseif batch.is_retried and needs_retry(ctx, batch) then
      table.insert(step.report, batch.filler .. ' needs_retry')
    end
  end
  return table.concat(step.report, ',')
end

return Revival
