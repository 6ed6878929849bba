-- Closes a batch, so that it ends once none of its jobs is pending. To cancel it, also cancels some of those jobs; the
-- caller repeats the call while any is left. Needs the same rights as job_cancel.
-- Flags:     allow-oom
-- Arguments: batch ID, 'close' or 'cancel'
-- Reply:     effect (such as 'written'), the batch's row (see batch_views.lua)
-- Errors:    DENIED, BATCH_NOT_FOUND
-- Cost:      O(log N) per job, for a bounded number of jobs, and one step of cascade.lua
-- Retry:     returns the batch as it is now
local BatchCounts = require('engine.lifecycle.batch_counts')
local BatchUpkeep = require('engine.lifecycle.batch_upkeep')
local BatchViews = require('engine.views.batch_views')
local Batches = require('engine.store.batches')
local Cascade = require('engine.lifecycle.cascade')
local Guards = require('entry.guards')
local Idempotency = require('lib.idempotency')
local Index = require('engine.lifecycle.index')
local Script = require('entry.script')

local function close(ctx, batch)
  Batches.set(batch, { closed_at = ctx.now })
  BatchCounts.settle(ctx, batch)
end

local function cancel(ctx, batch)
  if not batch.closed_at then
    Batches.set(batch, { closed_at = ctx.now, incomplete = '1' })
  end
  Batches.set(batch, { cancelled = '1' })
  BatchUpkeep.cancel_jobs(ctx, batch)
end

return Script.scoped(Index.buffered(function(ctx, batch_id, action)
  local batch, problem = Guards.read_managed_batch(ctx, batch_id)
  if not batch then
    return nil, problem
  end
  -- Report a batch that needs no change as 'replayed', so that the client still checks that the change is durable.
  if ctx.replay or Batches.has_ended(batch) or action == 'close' and batch.closed_at then
    return { 'replayed', BatchViews.row(ctx, batch) }
  end

  local change = action == 'close' and close or cancel
  change(ctx, batch)
  Idempotency.store(ctx, '')
  Cascade.step(ctx)
  return { 'written', BatchViews.row(ctx, batch) }
end))
