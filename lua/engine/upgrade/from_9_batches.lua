-- The stage (see stages.lua) that converts the batches of schema 9. Version 1.x could share such a profile, and changed
-- the jobs of batches without counting them.
local BatchCounts = require('engine.lifecycle.batch_counts')
local Batches = require('engine.store.batches')
local Dependencies = require('engine.store.dependencies')
local int = require('lib.codec').int

local call = redis.call
local PAGE_SIZE = require('engine.upgrade.stages').PAGE_SIZE
local From9Batches = {}

-- Gives a batch whose jobs are all counted the status that they imply. Returns 1 if that is a change.
local function settle(ctx, batch)
  call('HDEL', batch.key, 'pending_cursor', 'failed_cursor')
  -- The offset only grows, so no job of the batch can have had a higher first position.
  Batches.set(batch, { last_position = batch.last_event + ctx.offset })
  if batch.cancelled and Batches.count_pending(ctx, batch) > 0 then
    Batches.set(batch, { cancel_cursor = 0 })
    Batches.request_upkeep(ctx, batch, 0)
  end
  -- Version 1.x looks for a parent only among the jobs, so it may have reported the batch as missing.
  if call('ZREM', ctx.prefix .. 'ended_parents', batch.id .. ' missing') == 1 and Batches.has_ended(batch) then
    Dependencies.parent_ended(ctx, batch.id, batch.status)
  end
  if BatchCounts.derive_status(ctx, batch, Batches.count_pending(ctx, batch)) == batch.status then
    return 0
  end
  BatchCounts.settle(ctx, batch)
  return 1
end

-- Schema 9 did not record which deleted jobs had a result. So if retention may have deleted any of a batch's completed
-- jobs, all those without a stored result count as gone.
local function count_deleted_results(ctx, batch)
  local completed = batch.total - Batches.count_pending(ctx, batch) - Batches.count_failed(ctx, batch)
  local missing = completed - call('ZCARD', Batches.jobs_key(ctx, batch, 'results'))
  if missing > 0 and (tonumber(call('HGET', ctx.profile_key, 'completed_pruned')) or 0) > batch.first_event then
    Batches.set(batch, { deleted_results = missing })
  end
end

-- Corrects the counts of a batch's jobs that were created after the event `step.after`, in the set `step.set` and the
-- sets that follow it. Returns whether it has reached their end before the step's limit.
local function count_jobs(ctx, batch, step)
  while Batches.JOB_SETS[step.set] do
    local set = Batches.JOB_SETS[step.set]
    local key = Batches.jobs_key(ctx, batch, set)
    local jobs = call('ZRANGE', key, '(' .. step.after, '+inf', 'BYSCORE', 'LIMIT', 0, PAGE_SIZE, 'WITHSCORES')
    for n = 1, #jobs, 2 do
      if BatchCounts.correct(ctx, batch, set, jobs[n], tonumber(jobs[n + 1])) then
        step.changed = step.changed + 1
      end
    end
    step.checked = step.checked + #jobs / 2
    if #jobs == 2 * PAGE_SIZE then
      step.after = jobs[#jobs]
      return false
    end
    step.set, step.after = step.set + 1, '0'
  end
  return true
end

-- Counts the jobs of batches that version 1.x has ended, retried or deleted. The cursor is `<rank> <set> <after>`: the
-- batch's rank among all batches, and the place in its jobs.
function From9Batches.convert(ctx, cursor)
  local rank, set, after = cursor:match('^(%d+) (%d+) (%d+)$')
  local step = { rank = tonumber(rank or 0), set = tonumber(set or 1), after = after or '0', checked = 0, changed = 0 }
  while step.checked < PAGE_SIZE do
    local batch_id = call('ZRANGE', Batches.listing_key(ctx, 'all', '*'), int(step.rank), int(step.rank))[1]
    if not batch_id then
      return '0', step.checked, step.changed
    end
    local batch = Batches.get(ctx, batch_id)
    if batch and not count_jobs(ctx, batch, step) then
      break
    end
    if batch then
      count_deleted_results(ctx, batch)
      step.changed = step.changed + settle(ctx, batch)
    end
    step.rank, step.set, step.after, step.checked = step.rank + 1, 1, '0', step.checked + 1
  end
  return int(step.rank) .. ' ' .. step.set .. ' ' .. step.after, step.checked, step.changed
end

return From9Batches
