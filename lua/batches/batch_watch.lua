-- Registers a listener to be notified when a batch ends, as job_watch does for a job. First does some of the work that
-- is due, because the batch's end may depend on it, and there may be no worker left to do it.
-- Flags:     allow-oom
-- Arguments: batch ID, listener
-- Reply:     'unchanged' (a registration need not be durable); how many ms the caller should wait for a notification
--            before it reads the batch again
-- Errors:    INVALID_ARGUMENT, BATCH_NOT_FOUND
-- Cost:      O(1), plus one step each of cascade.lua and batch_upkeep.lua if they are due
-- Retry:     runs again, which is harmless
local BatchUpkeep = require('engine.lifecycle.batch_upkeep')
local Batches = require('engine.store.batches')
local Cascade = require('engine.lifecycle.cascade')
local Index = require('engine.lifecycle.index')
local ResultWaiters = require('engine.scheduling.result_waiters')
local Script = require('entry.script')
local Timers = require('engine.lifecycle.timers')

local POLL_MS = 2000
local UNREGISTERED_POLL_MS = 500

return Script.scoped(
  Index.buffered(function(ctx, batch_id, listener)
    if not ResultWaiters.is_listener(listener) then
      return nil, 'INVALID_ARGUMENT waiter'
    end
    local batch, problem = Batches.get_visible(ctx, batch_id)
    if not batch then
      return nil, problem
    end
    if ctx.controls and ctx.controls.paused then
      return { 'unchanged', UNREGISTERED_POLL_MS }
    end

    Cascade.advance(ctx)
    if BatchUpkeep.step_if_due(ctx) or Batches.has_ended(batch) or Timers.pending(ctx) then
      return { 'unchanged', 0 }
    end
    return { 'unchanged', ResultWaiters.add(batch, listener) and POLL_MS or UNREGISTERED_POLL_MS }
  end),
  { while_paused = true }
)
