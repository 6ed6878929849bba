-- Closes or cancels a batch, or lifts its cancellation. Needs the same rights as job_cancel. The actions are:
--   close     the batch ends once none of its jobs is pending
--   cancel    also cancels some of those jobs (see batch_cancellation.lua)
--   clear     cancels some more, if the batch is still being cleared
--   restore   lifts the cancellation; the caller then retries the jobs
-- Flags:     allow-oom
-- Arguments: batch ID, action
-- Reply:     effect (such as 'written'), the batch's row (see batch_views.lua)
-- Errors:    DENIED, BATCH_NOT_FOUND
-- Cost:      O(log N) per job, for a bounded number of jobs, and one step of cascade.lua
-- Retry:     returns the batch as it is now
local BatchCancellation = require('engine.lifecycle.batch_cancellation')
local BatchCounts = require('engine.lifecycle.batch_counts')
local BatchUpkeep = require('engine.lifecycle.batch_upkeep')
local BatchViews = require('engine.views.batch_views')
local Batches = require('engine.store.batches')
local Cascade = require('engine.lifecycle.cascade')
local Guards = require('entry.guards')
local Idempotency = require('lib.idempotency')
local Index = require('engine.lifecycle.index')
local Script = require('entry.script')

-- Each action returns whether it has changed anything.
local Actions = {}

function Actions.close(ctx, batch)
  -- If a cancellation was undone while the batch's filler ran, that job has gone on to add the rest.
  local is_filled = batch.incomplete and batch.filler and not batch.cancelled
  if batch.closed_at and not is_filled then
    return false
  end
  Batches.set(batch, { closed_at = ctx.now, incomplete = false })
  BatchCounts.settle(ctx, batch)
  return true
end

function Actions.clear(ctx, batch)
  return BatchUpkeep.cancel_jobs(ctx, batch)
end

function Actions.cancel(ctx, batch)
  BatchCancellation.accept(ctx, batch, nil, ctx.actor)
  return BatchUpkeep.cancel_jobs(ctx, batch)
end

function Actions.restore(ctx, batch)
  if not batch.cancelled then
    return false
  end
  BatchCancellation.lift(ctx, batch)
  return true
end

return Script.scoped(Index.buffered(function(ctx, batch_id, action)
  local batch, problem = Guards.read_managed_batch(ctx, batch_id)
  if not batch then
    return nil, problem
  end
  -- Report a batch that needs no change as 'replayed', so that the client still checks that the change is durable.
  if ctx.replay or not Actions[action](ctx, batch) then
    return { 'replayed', BatchViews.row(ctx, batch) }
  end
  Idempotency.store(ctx, '')
  Cascade.step(ctx)
  return { 'written', BatchViews.row(ctx, batch) }
end))
