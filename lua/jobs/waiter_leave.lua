-- Unregisters an idle worker. If it was woken and has not claimed, another idle worker is woken in its place.
-- Can also undo a claim call that the client has cancelled.
-- Flags:     allow-oom
-- Arguments: the worker's waiter ID, or ''; 'interrupt' to also end the worker's BLPOP, or ''; optionally the
--            cancelled claim's idempotency slot and request ID (see idempotency.lua)
-- Reply:     effect, which is 'written' only if the cancelled claim's job was put back
-- Cost:      O(log N)
-- Retry:     runs again, which is harmless
local Idempotency = require('lib.idempotency')
local IdleWorkers = require('engine.scheduling.idle_workers')
local Index = require('engine.lifecycle.index')
local Records = require('engine.store.records')
local Script = require('entry.script')
local Subscriptions = require('engine.scheduling.subscriptions')
local Transitions = require('engine.lifecycle.transitions')

-- Undoes a claim that the client has cancelled. If the claim took a job and still has its lease, puts the job back and
-- returns true. If no result is stored, the claim may still be on its way to Redis. In that case, marks the claim's
-- request ID as used, so that the claim is rejected when it arrives.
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
