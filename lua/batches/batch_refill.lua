-- Retries some of the jobs that were cancelled because their batch's filler had failed. The filler's next run calls it
-- once the batch is open again, until it has been through the batch's failed jobs.
-- Flags:     allow-oom
-- Arguments: batch ID, the fence of the filler's run, cursor (a job's creation event, or 0)
-- Reply:     effect (such as 'written'); the next cursor, or 0 at the end; the report of revival.lua; the error that
--            has kept the next job from being retried, or ''
-- Errors:    BATCH_NOT_FOUND, LEASE_EXPIRED
-- Cost:      O(log N) per job and parent, for a bounded number; one step each of revival.lua and cascade.lua
-- Retry:     runs again, which is harmless
local BatchCancellation = require('engine.lifecycle.batch_cancellation')
local Batches = require('engine.store.batches')
local Cascade = require('engine.lifecycle.cascade')
local Dependencies = require('engine.store.dependencies')
local Filling = require('engine.creation.filling')
local Index = require('engine.lifecycle.index')
local Records = require('engine.store.records')
local Revival = require('engine.lifecycle.revival')
local Script = require('entry.script')
local Transitions = require('engine.lifecycle.transitions')

local JOBS_PER_STEP = 100

-- Returns an error if the project's quota has no room for the job.
local function retry(ctx, job)
  local problem = Revival.admit(ctx, job)
  local code = problem and problem:match('%S+')
  if code == 'QUOTA_EXCEEDED' then
    return problem
  elseif code == 'UNIQUE_KEY_IN_USE' then
    return nil
  end
  Transitions.remove_deadline(ctx, job)
  Transitions.requeue(ctx, job)
  -- Let the job fail with its parent, so that it comes back with that parent's retry.
  if code == 'PARENT_FAILED' then
    Cascade.fail(ctx, Records.read(ctx, job.id), problem:match('^%S+ (%S+) (%S+)'))
  end
end

-- Returns the next cursor, and the error of `retry`, if any.
local function retry_page(ctx, batch, cursor)
  local key = Batches.jobs_key(ctx, batch, 'failed')
  local entries = redis.call('ZRANGE', key, '(' .. cursor, '+inf', 'BYSCORE', 'LIMIT', 0, JOBS_PER_STEP, 'WITHSCORES')
  local budget = JOBS_PER_STEP
  for n = 1, #entries, 2 do
    local job = BatchCancellation.has_cancelled(ctx, entries[n], batch.filler) and Records.read(ctx, entries[n])
    local problem = job and retry(ctx, job)
    if problem then
      return 0, problem
    end
    budget = budget - 1
    for _ in Dependencies.parents(job or {}) do
      budget = budget - 1
    end
    if budget <= 0 then
      return tonumber(entries[n + 1])
    end
  end
  return 0
end

return Script.tool(Index.buffered(function(ctx, batch_id, fence, cursor)
  local batch, problem = Filling.check(ctx, batch_id, fence)
  if not batch then
    return nil, problem or 'BATCH_NOT_FOUND'
  end
  if batch.cancelled then
    return { 'unchanged', 0, '', '' }
  end
  cursor, problem = retry_page(ctx, batch, cursor)
  local report = Revival.step(ctx)
  Cascade.step(ctx)
  return { 'written', cursor, report, problem or '' }
end))
