-- Cancels a batch, and undoes that. Accepting a cancellation only marks the batch, so it takes effect at once at any
-- size. batch_upkeep.lua then clears the batch, by cancelling its pending jobs in steps. Until it has, claims pass
-- over those jobs (see passing.lua).
--
-- The failed jobs of a cancelled batch stay failed, unless a retry names one of them or the batch. Such a retry spares
-- its job from the current cancellation, and no other job.
--
-- A batch is in one of four states:
--
--   State       Fields                       Predicate      Meaning
--   active      none of those below                         its jobs run
--   clearing    cancelled, cancel_cursor     is_clearing    some of its pending jobs are yet to be cancelled
--   cleared     cancelled                    is_cleared     only the jobs that a retry has spared run (`has_spared`)
--   refilling   refill_cursor                is_refilling   its filler's retry is bringing the cancelled jobs back
--
-- A cancellation has one of two causes, and `cancellations` counts both:
--
--   a caller    cancelled alone                             only a retry of the batch or of its jobs undoes it
--   the filler  cancelled, cancelled_for     is_for_filler  that job was cancelled, or failed before it closed the
--                                                           batch. Its retry undoes it
--
-- A batch that was cancelled while open is `incomplete`, in any state, until its filler reopens or closes it.
local BatchCounts = require('engine.lifecycle.batch_counts')
local Batches = require('engine.store.batches')
local Records = require('engine.store.records')
local int = require('lib.codec').int

local call = redis.call
-- These words are stored data. `has_cancelled`, and `BATCH_CANCEL_REASON` in operations/queries/triage.py, recognize a
-- job by them, so a change needs an upgrade.
local REASON = 'its batch was cancelled'
local BLAME = REASON .. ', because job '
local BatchCancellation = {}

function BatchCancellation.is_clearing(batch)
  return batch.cancel_cursor
end

function BatchCancellation.is_cleared(batch)
  return batch.cancelled and not batch.cancel_cursor
end

function BatchCancellation.is_refilling(batch)
  return batch.refill_cursor
end

function BatchCancellation.is_for_filler(batch)
  return batch.cancelled_for
end

-- Closes and cancels a batch, unless it has completed.
--
-- `job_id` is the job whose failure is the cause, or nil if a caller asks for it. A caller's cancellation replaces
-- that of a job, but not the other way round. `actor` names who has cancelled the batch or that job, if anyone has.
function BatchCancellation.accept(ctx, batch, job_id, actor)
  local is_repeated = batch.cancelled and (job_id or not (batch.has_spared or BatchCancellation.is_for_filler(batch)))
  if is_repeated or batch.status == 'completed' then
    return
  end
  if not batch.closed_at then
    Batches.set(batch, { closed_at = ctx.now, incomplete = '1' })
  end
  Batches.set(batch, {
    cancelled = '1',
    cancellations = batch.cancellations + 1,
    cancelled_for = job_id or false,
    cancelled_by = actor or false,
    has_spared = false,
    cancel_cursor = 0,
    refill_cursor = false,
  })
  Batches.request_upkeep(ctx, batch, 0)
  BatchCounts.settle(ctx, batch)
end

-- Lifts a batch's cancellation. The jobs that it has not reached go on, and the others can be retried like any.
function BatchCancellation.lift(ctx, batch)
  Batches.set(batch, {
    cancelled = false,
    cancelled_for = false,
    cancelled_by = false,
    has_spared = false,
    cancel_cursor = false,
  })
  BatchCounts.settle(ctx, batch)
end

-- Undoes, for the filler's next run, a cancellation that the filler has caused. A caller's cancellation stays. A batch
-- that was cancelled while open is open again. batch_refill.lua then brings its jobs back.
function BatchCancellation.reopen(ctx, batch)
  if not (BatchCancellation.is_for_filler(batch) or batch.incomplete and not batch.cancelled) then
    return
  end
  if batch.incomplete then
    Batches.set(batch, { closed_at = false, incomplete = false })
  end
  Batches.set(batch, { refill_cursor = 0 })
  Batches.request_upkeep(ctx, batch, 0)
  BatchCancellation.lift(ctx, batch)
end

-- Lifts a cancellation whose jobs have all been retried one by one.
function BatchCancellation.lift_if_undone(ctx, batch)
  local may_be_undone = batch.has_spared and BatchCancellation.is_cleared(batch) and not batch.incomplete
  if may_be_undone and Batches.count_failed(ctx, batch) == 0 then
    BatchCancellation.lift(ctx, batch)
  end
end

-- Returns the reason for the jobs of the batch's current cancellation. No other cancellation has the same. It names the
-- filler only if that is in the batch's project, because every reader of those jobs sees it.
function BatchCancellation.reason(ctx, batch)
  local filler = batch.cancelled_for and Records.read(ctx, batch.cancelled_for)
  local name = filler and filler.project == batch.project and filler.id or '(not shown)'
  local fate = batch.cancelled_by and ' was cancelled by ' .. batch.cancelled_by or ' failed'
  local cause = batch.cancelled_for and BLAME .. name .. fate or REASON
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
  return batch and BatchCancellation.is_clearing(batch) and not BatchCancellation.is_spared(batch, job_key) and batch
end

return BatchCancellation
