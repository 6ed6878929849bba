-- The jobs that a batch depends on, although they are not its own: its filler (see filling.lua), and the holders of the
-- unique keys of the duplicates that it has skipped.
--
-- The batch is an entry of `dependents:<job>`, like a job that waits (see dependencies.lua). So cascade.lua and
-- revival.lua tell any number of batches, in bounded steps, when that job ends or is retried.
--
-- Cancelling the filler cancels its unfinished batches. So does its failure, for those that it has not closed. Its
-- retry brings them back, and a retry from the start cancels them for good.
local BatchCancellation = require('engine.lifecycle.batch_cancellation')
local BatchCounts = require('engine.lifecycle.batch_counts')
local Batches = require('engine.store.batches')
local Dependencies = require('engine.store.dependencies')
local Events = require('lib.events')

local call = redis.call
local BatchParents = {}

local function link(ctx, batch, job_id)
  call('ZADD', Dependencies.key(ctx, job_id), Events.newest(ctx), batch.id)
  call('HSET', ctx.prefix .. 'job:' .. job_id, 'extended', '1', 'has_dependents', '1')
end

function BatchParents.set_filler(ctx, batch, job_id)
  Batches.set(batch, { filler = job_id })
  link(ctx, batch, job_id)
end

-- Makes the batch wait for an unfinished job of another batch, or of none.
function BatchParents.await(ctx, batch, job_id)
  call('ZADD', Batches.jobs_key(ctx, batch, 'awaited'), Batches.AWAITED.pending, job_id)
  link(ctx, batch, job_id)
  BatchCounts.settle(ctx, batch)
end

-- Whether the batch was opened before its filler's latest retry from the start, whose number is `start`.
local function is_abandoned(batch, start)
  return batch.first_event < (tonumber(start) or 0)
end

-- Whether the job has opened the batch since it last started anew.
function BatchParents.is_filled_by(batch, job)
  return batch.filler == job.id and not is_abandoned(batch, job.start)
end

local function remove_filler(ctx, batch)
  if batch.waiter_fence then
    call('ZREM', Dependencies.key(ctx, batch.id), batch.filler)
  end
  Batches.set(batch, { filler = false, waiter_fence = false, waiter_failed = false })
  call('UNLINK', Batches.fill_key(ctx, batch))
  if batch.closed_at then -- otherwise its close may be in an outbox, and is still to be checked
    call('UNLINK', Batches.named_key(ctx, batch))
  end
end

-- Cancels a batch for good if its filler has started anew. Returns whether the job is still the batch's filler.
local function check_filler(ctx, batch, job_id)
  if batch.filler == job_id and is_abandoned(batch, call('HGET', ctx.prefix .. 'job:' .. job_id, 'start')) then
    BatchCancellation.accept(ctx, batch)
    remove_filler(ctx, batch)
  end
  return batch.filler == job_id
end

local function filler_ended(ctx, batch, status)
  if status ~= 'completed' and not batch.closed_at then
    BatchCancellation.accept(ctx, batch, batch.filler)
  elseif status == 'completed' and not batch.incomplete then
    BatchCancellation.reopen(ctx, batch) -- in case the job has completed before its retry reached this batch
  end
  if status == 'completed' or status == 'missing' then
    remove_filler(ctx, batch)
  end
end

-- Passes the cancellation of a job on to a dependent that may be one of its batches. `actor` has cancelled it.
function BatchParents.parent_cancelled(ctx, batch_id, job_id, actor)
  local batch = Batches.get_parent(ctx, batch_id)
  if batch and batch.filler == job_id and not Batches.has_ended(batch) then
    BatchCancellation.accept(ctx, batch, job_id, actor)
  end
end

-- Passes the end of a job on to a dependent that may be a batch. Returns whether a retry of the job would concern it.
function BatchParents.parent_ended(ctx, batch_id, job_id, status)
  local batch = Batches.get_parent(ctx, batch_id)
  if not batch then
    return false
  end
  local key = Batches.jobs_key(ctx, batch, 'awaited')
  if status == 'completed' then
    call('ZREM', key, job_id)
  else
    call('ZADD', key, 'XX', Batches.AWAITED.failed, job_id)
  end
  if check_filler(ctx, batch, job_id) then
    filler_ended(ctx, batch, status)
  end
  BatchCounts.settle(ctx, batch)
  return true
end

-- Passes the retry of a job on to a dependent that may be a batch. Returns whether that has moved the batch to the end
-- of the job's dependents, because it now awaits the job's next end.
function BatchParents.parent_retried(ctx, batch_id, job_id)
  local batch = Batches.get_parent(ctx, batch_id)
  if not batch then
    return false
  end
  local is_filler = check_filler(ctx, batch, job_id)
  if Dependencies.outcome(ctx, job_id) or call('HEXISTS', ctx.prefix .. 'job:' .. job_id, 'cancelled') == 1 then
    return false
  end
  if is_filler then
    BatchCancellation.reopen(ctx, batch)
  end
  if tonumber(call('ZSCORE', Batches.jobs_key(ctx, batch, 'awaited'), job_id)) == Batches.AWAITED.failed then
    BatchParents.await(ctx, batch, job_id)
    return true
  end
  if is_filler and tonumber(call('ZSCORE', Dependencies.key(ctx, job_id), batch.id)) == 0 then
    link(ctx, batch, job_id)
    return true
  end
  return false
end

return BatchParents
