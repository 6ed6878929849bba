-- Whether anyone will claim a queue's jobs. Only queries use this.
--
-- This takes several checks, because claimers leave different traces. An idle worker or a long poll is recorded by
-- subscriptions.lua. A busy worker may have only its heartbeat. A client that polls job_claim may have only its leases
-- and recent claims.
local Blockers = require('engine.views.blockers')
local Controls = require('engine.scheduling.controls')
local Heartbeats = require('lib.heartbeats')
local Metrics = require('engine.store.metrics')
local Queues = require('engine.store.queues')
local Stats = require('engine.views.stats')
local Subscriptions = require('engine.scheduling.subscriptions')

local call = redis.call
-- A call stops searching for workers once it has read this many principals, heartbeats and grants in total. It then
-- assumes that the remaining queues have a worker.
local MAX_READ = 5000
local Unserved = {}

local function spend(fleet, amount)
  fleet.budget = fleet.budget - amount
  return fleet.budget > 0
end

-- Returns the live workers that are not paused, each with its `client_id`.
local function read_fleet(ctx)
  local fleet = { budget = MAX_READ }
  local since = '(' .. string.format('%.0f', ctx.now - Heartbeats.TTL_MS)
  for _, client_id in ipairs(call('ZRANGE', ctx.prefix .. 'workers', since, '+inf', 'BYSCORE', 'LIMIT', 0, MAX_READ)) do
    local fields = call('HGETALL', Heartbeats.key(ctx, client_id))
    if not spend(fleet, 1 + #fields / 2) then
      break
    end
    for n = 2, #fields, 2 do
      local worker = Heartbeats.is_live(ctx, fields[n]) and Heartbeats.decode(fields[n])
      if
        worker
        and not Controls.is_paused(ctx, 'principal', client_id)
        and not Controls.is_paused(ctx, 'holder', worker.holder)
      then
        worker.client_id = client_id
        fleet[#fleet + 1] = worker
      end
    end
  end
  return fleet
end

local function has_worker(ctx, queue)
  ctx.fleet = ctx.fleet or read_fleet(ctx)
  local checked = {}
  for _, worker in ipairs(ctx.fleet) do
    if not checked[worker.client_id] and Heartbeats.asks_for(worker, queue.project, queue.kind) then
      checked[worker.client_id] = true
      if not spend(ctx.fleet, 1) then
        break
      end
      local key = ctx.prefix .. 'principal:' .. worker.client_id
      local state, has_wildcard, grant = unpack(call('HMGET', key, 'state', 'grant:*', 'grant:' .. queue.project))
      if state == 'live' and (has_wildcard or grant) then
        return true
      end
    end
  end
  return ctx.fleet.budget <= 0
end

local function has_live_lease(ctx, queue)
  local function has(index)
    return call('ZCOUNT', Queues.key(ctx, index, queue), '(' .. ctx.now_text, '+inf') > 0
  end
  return has('leases') or has('last_leases')
end

local function is_at_limit(ctx, kind)
  ctx.kind_blockers = ctx.kind_blockers or {}
  if ctx.kind_blockers[kind] == nil then
    ctx.kind_blockers[kind] = Blockers.kind(ctx, kind) or false
  end
  return ctx.kind_blockers[kind]
end

-- Returns the number of a queue's due jobs if some are claimable and nobody is there to claim them. Otherwise 0.
function Unserved.count(ctx, queue)
  local is_stopped = ctx.controls and ctx.controls.paused
    or Controls.is_paused(ctx, 'project', queue.project)
    or Controls.limit(ctx, queue.kind) == 0
  if is_stopped then
    return 0
  end
  local _, due, grouped = Stats.count(ctx, queue)
  -- Return 0 if every due job is held back by its concurrency group, because a worker could not claim any of them.
  if due <= grouped and call('ZCARD', Queues.key(ctx, 'ready', queue)) == 0 then
    return 0
  end
  local is_served = has_live_lease(ctx, queue)
    or Metrics.was_claimed_lately(ctx, queue)
    or Subscriptions.has_live_worker(ctx, queue)
    or has_worker(ctx, queue)
    or is_at_limit(ctx, queue.kind)
  return is_served and 0 or due
end

return Unserved
