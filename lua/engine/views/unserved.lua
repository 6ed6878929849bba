-- Whether anyone will claim a queue's jobs. Only queries use this.
--
-- This takes several checks, because claimers leave different traces. An idle worker or a long poll is recorded by
-- subscriptions.lua. A busy worker may have only its heartbeat. A client that polls job_claim may have only its leases
-- and recent claims. A worker that is gone leaves those two as well, so they do not count if they may be its own.
local Blockers = require('engine.views.blockers')
local Controls = require('engine.scheduling.controls')
local Fleet = require('engine.views.fleet')
local Metrics = require('engine.store.metrics')
local Queues = require('engine.store.queues')
local RateLimits = require('engine.scheduling.rate_limits')
local Stats = require('engine.views.stats')
local Subscriptions = require('engine.scheduling.subscriptions')

local call = redis.call
local Unserved = {}

local function is_at_limit(ctx, kind)
  ctx.kind_blockers = ctx.kind_blockers or {}
  if ctx.kind_blockers[kind] == nil then
    ctx.kind_blockers[kind] = Blockers.kind(ctx, kind) or false
  end
  return ctx.kind_blockers[kind]
end

local function has_poller(ctx, queue)
  local claimed_at = Metrics.last_claimed_at(ctx, queue)
  return claimed_at and not Fleet.may_be_gone(ctx, queue, claimed_at)
end

-- Returns the number of a queue's due jobs if some are claimable and nobody is there to claim them. Otherwise 0.
-- If the reason is that all its workers are paused, also returns the code of such a pause.
function Unserved.count(ctx, queue)
  local is_stopped = ctx.controls and ctx.controls.paused
    or Controls.is_paused(ctx, 'project', queue.project)
    or Controls.limit(ctx, queue.kind) == 0
  if is_stopped then
    return 0
  end
  local due, grouped, _, others = Stats.count_due(ctx, queue)
  -- Return 0 if every due job is held back by its concurrency group, because a worker could not claim any of them.
  if due <= grouped and call('ZCARD', Queues.key(ctx, 'ready', queue)) == 0 then
    return 0
  end
  -- A pause comes first, because a paused worker's leases and recent claims would make the queue look served.
  local pause = Fleet.find_pause(ctx, queue)
  if pause and not is_at_limit(ctx, queue.kind) then
    return due, pause
  end
  local is_served = Subscriptions.has_live_worker(ctx, queue)
    or others.claimed > 0 and Fleet.has_free_holder(ctx, queue)
    or Fleet.serves(ctx, queue)
    or has_poller(ctx, queue)
    or is_at_limit(ctx, queue.kind)
    or RateLimits.customer_allowance(ctx, queue) <= 0
  return is_served and 0 or due
end

return Unserved
