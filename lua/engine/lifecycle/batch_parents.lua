-- The jobs that a batch depends on, although they are not its own: its filler (see filling.lua), and the holders of the
-- unique keys of the duplicates that it has skipped.
--
-- The batch is an entry of `dependents:<job>`, like a job that waits (see dependencies.lua). So cascade.lua and
-- revival.lua tell any number of batches, in bounded steps, when that job ends or is retried.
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

local function filler_ended(ctx, batch, status)
  if status ~= 'completed' and not batch.closed_at then
    BatchCancellation.accept(ctx, batch, batch.filler)
  end
  if status == 'completed' or status == 'missing' then
    Batches.set(batch, { filler = false })
    call('UNLINK', Batches.fill_key(ctx, batch))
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
  if batch.filler == job_id then
    filler_ended(ctx, batch, status)
  end
  BatchCounts.settle(ctx, batch)
  return true
end

-- Makes a dependent that may be a batch wait again for a job that had failed it. Returns whether it did.
function BatchParents.parent_retried(ctx, batch_id, job_id)
  local batch = Batches.get_parent(ctx, batch_id)
  if not batch or Dependencies.outcome(ctx, job_id) then
    return false
  end
  local is_reopened = batch.filler == job_id and BatchCancellation.reopen(ctx, batch)
  if is_reopened then
    link(ctx, batch, job_id)
  end
  if tonumber(call('ZSCORE', Batches.jobs_key(ctx, batch, 'awaited'), job_id)) ~= Batches.AWAITED.failed then
    return is_reopened
  end
  BatchParents.await(ctx, batch, job_id)
  return true
end

return BatchParents
