-- Retries the jobs that were cancelled for their batch's filler, once a retry of that job has undone the
-- cancellation. batch_upkeep.lua runs the steps, and the batch does not end before the last.
local BatchCancellation = require('engine.lifecycle.batch_cancellation')
local BatchCounts = require('engine.lifecycle.batch_counts')
local Batches = require('engine.store.batches')
local Cascade = require('engine.lifecycle.cascade')
local Dependencies = require('engine.store.dependencies')
local Records = require('engine.store.records')
local Revival = require('engine.lifecycle.revival')
local Transitions = require('engine.lifecycle.transitions')
local int = require('lib.codec').int

local JOBS_PER_STEP = 100
local BatchRefill = {}

-- Returns false if the job must wait, because the project's quota has no room for it.
local function retry(ctx, job)
  local problem = Revival.admit(ctx, job)
  local code = problem and problem:match('%S+')
  if code == 'QUOTA_EXCEEDED' then
    return false
  elseif code == 'UNIQUE_KEY_IN_USE' then
    return true
  end
  Transitions.remove_deadline(ctx, job)
  Transitions.requeue(ctx, job)
  -- Let the job fail with its parent, so that it comes back with that parent's retry.
  if code == 'PARENT_FAILED' then
    Cascade.fail(ctx, Records.read(ctx, job.id), problem:match('^%S+ (%S+) (%S+)'))
  end
  return true
end

-- Returns the next cursor, or false at the end.
local function retry_page(ctx, batch)
  local key, cursor = Batches.jobs_key(ctx, batch, 'failed'), batch.refill_cursor
  local entries =
    redis.call('ZRANGE', key, '(' .. int(cursor), '+inf', 'BYSCORE', 'LIMIT', 0, JOBS_PER_STEP, 'WITHSCORES')
  local budget = JOBS_PER_STEP
  for n = 1, #entries, 2 do
    local job = BatchCancellation.has_cancelled(ctx, entries[n], true) and Records.read(ctx, entries[n])
    if job and not retry(ctx, job) then
      return cursor
    end
    cursor = tonumber(entries[n + 1])
    budget = budget - 1
    for _ in Dependencies.parents(job or {}) do
      budget = budget - 1
    end
    -- Leave the step of revival.lua room for the job's own dependents, such as the batches that it has opened.
    if job and job.has_dependents then
      budget = budget - redis.call('ZCARD', Dependencies.key(ctx, job.id))
    end
    if budget <= 0 then
      return cursor
    end
  end
  return false
end

-- Does a step, and returns whether it has made progress.
function BatchRefill.step(ctx, batch)
  if not BatchCancellation.is_refilling(batch) then
    return false
  end
  local cursor = batch.refill_cursor
  Batches.set(batch, { refill_cursor = retry_page(ctx, batch) })
  BatchCounts.settle(ctx, batch)
  Revival.step(ctx)
  return batch.refill_cursor ~= cursor
end

return BatchRefill
