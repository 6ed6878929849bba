-- Unregisters an idle worker. If it was woken and has not claimed, another idle worker is woken in its place.
-- Flags:     allow-oom
-- Arguments: waiter; 'interrupt' to also end its BLPOP, or ''; optionally the slot and request ID of a cancelled claim
-- Reply:     effect
-- Cost:      O(log N)
-- Retry:     harmless
local Idempotency = require('lib.idempotency')
local IdleWorkers = require('engine.scheduling.idle_workers')
local Index = require('engine.lifecycle.index')
local Records = require('engine.store.records')
local Script = require('entry.script')
local Subscriptions = require('engine.scheduling.subscriptions')
local Transitions = require('engine.lifecycle.transitions')

-- Defers the job that a claim took, and returns whether there was one. A claim still in the network will be rejected.
local function undo_claim(ctx, slot, request_id)
  ctx.slot = slot
  ctx.request_id = request_id
  ctx.digest = 'closed'
  local result, reused = Idempotency.lookup(ctx)
  if not (result or reused) then
    Idempotency.store(ctx, '')
  end
  local job_id, fence = (result or ''):match(';(%S+) (%d+)')
  local job = job_id and Records.read_visible(ctx, job_id)
  if not job or Records.check_lease(ctx, job, fence) then
    return false
  end
  Transitions.defer(ctx, job, { reason = 'the claim was cancelled' })
  return true
end

return Script.tool(Index.buffered(function(ctx, waiter, interrupt, slot, request_id)
  local record = IdleWorkers.read(ctx, waiter)
  if record then
    IdleWorkers.remove(ctx, record)
  end
  if record and record.subscription then
    Subscriptions.cancel(ctx, record.subscription)
  end
  if interrupt == 'interrupt' then
    IdleWorkers.notify(ctx, waiter, 'work')
  end
  return { request_id and undo_claim(ctx, slot, request_id) and 'written' or 'unchanged' }
end))
