-- Cancels a batch, and undoes that. Accepting a cancellation only marks the batch, so it takes effect at once at any
-- size. batch_upkeep.lua then clears the batch, by cancelling its pending jobs in steps. Until it has, claims pass
-- over those jobs (see passing.lua).
--
-- The failed jobs of a cancelled batch stay failed, unless a retry names one of them or the batch. Such a retry spares
-- its job from the current cancellation, and no other job.
local BatchCounts = require('engine.lifecycle.batch_counts')
local Batches = require('engine.store.batches')
local int = require('lib.codec').int

local call = redis.call
local REASON = 'its batch was cancelled' -- `BATCH_CANCEL_REASON` in operations/queries/triage.py
local BLAME = REASON .. ', because job '
local BatchCancellation = {}

-- Closes and cancels a batch, unless it has completed. Returns whether that has changed anything.
--
-- `job_id` is the job whose failure is the cause, or nil if a caller asks for it. A caller's cancellation replaces
-- that of a job, but not the other way round.
function BatchCancellation.accept(ctx, batch, job_id)
  local is_repeated = batch.cancelled and (job_id or not (batch.has_spared or batch.cancelled_for))
  if is_repeated or batch.status == 'completed' then
    return false
  end
  if not batch.closed_at then
    Batches.set(batch, { closed_at = ctx.now, incomplete = '1' })
  end
  Batches.set(batch, {
    cancelled = '1',
    cancellations = batch.cancellations + 1,
    cancelled_for = job_id or false,
    has_spared = false,
    cancel_cursor = 0,
    refill_cursor = false,
  })
  Batches.request_upkeep(ctx, batch, 0)
  BatchCounts.settle(ctx, batch)
  return true
end

-- Lifts a batch's cancellation. The jobs that it has not reached go on, and the others can be retried like any.
function BatchCancellation.lift(ctx, batch)
  Batches.set(batch, { cancelled = false, cancelled_for = false, has_spared = false, cancel_cursor = false })
  BatchCounts.settle(ctx, batch)
end

-- Opens a batch again that was cancelled while open, for its filler's next run. A caller's cancellation stays.
-- Returns whether it has opened the batch. batch_refill.lua then brings its jobs back.
function BatchCancellation.reopen(ctx, batch)
  if batch.incomplete and (batch.cancelled_for or not batch.cancelled) then
    Batches.set(batch, { closed_at = false, incomplete = false, refill_cursor = 0 })
    Batches.request_upkeep(ctx, batch, 0)
    BatchCancellation.lift(ctx, batch)
    return true
  end
  return false
end

-- Lifts a cancellation whose jobs have all been retried one by one.
function BatchCancellation.lift_if_undone(ctx, batch)
  if batch.has_spared and not (batch.cancel_cursor or batch.incomplete) and Batches.count_failed(ctx, batch) == 0 then
    BatchCancellation.lift(ctx, batch)
  end
end

-- Returns the reason for the jobs of the batch's current cancellation. No other cancellation has the same.
function BatchCancellation.reason(batch)
  local cause = batch.cancelled_for and BLAME .. batch.cancelled_for .. ' failed' or REASON
  return cause .. ' (batch ' .. batch.id .. ', cancellation ' .. int(batch.cancellations) .. ')'
end

-- Whether a job has failed because its batch was cancelled: for any cause, or only for the failure of its filler.
function BatchCancellation.has_cancelled(ctx, job_id, is_for_filler)
  local cancelled, reason = unpack(call('HMGET', ctx.prefix .. 'job:' .. job_id, 'cancelled', 'reason'))
  local start = is_for_filler and BLAME or REASON
  return cancelled and reason and reason:sub(1, #start) == start
end

-- Returns the job's batch if that is cancelled.
function BatchCancellation.find(ctx, job)
  local batch = job.batch_id and Batches.get(ctx, job.batch_id)
  return batch and batch.cancelled and batch
end

-- Lets a job that was just retried run, although its batch is cancelled.
function BatchCancellation.spare(ctx, batch, job)
  call('HSET', job.key, 'spared', int(batch.cancellations))
  Batches.set(batch, { has_spared = '1' })
  BatchCancellation.lift_if_undone(ctx, batch)
end

function BatchCancellation.is_spared(batch, job_key)
  return batch.has_spared and tonumber(call('HGET', job_key, 'spared')) == batch.cancellations
end

-- Returns the batch if a pending job of it is still to be cancelled, and so must not start.
function BatchCancellation.find_clearing(ctx, batch_id, job_key)
  local batch = Batches.get(ctx, batch_id)
  return batch and batch.cancel_cursor and not BatchCancellation.is_spared(batch, job_key) and batch
end

return BatchCancellation
