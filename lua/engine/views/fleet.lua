-- What the heartbeats say about the workers: which of them would claim a queue's jobs, and which have gone silent.
-- Only queries use this.
local Blockers = require('engine.views.blockers')
local Heartbeats = require('lib.heartbeats')
local Queues = require('engine.store.queues')

local call = redis.call
-- A call stops searching for workers once it has read this many principals, heartbeats, grants and leases in total.
local MAX_READ = 5000
local MAX_LEASES = 100
local RECENT_MS = 7 * 60000 -- longer than metrics.lua remembers a claim
local Fleet = {}

local function get_cache(ctx)
  ctx.fleet = ctx.fleet or { budget = MAX_READ, seen_at = {} }
  return ctx.fleet
end

local function spend(ctx, amount)
  local fleet = get_cache(ctx)
  fleet.budget = fleet.budget - amount
  return fleet.budget > 0
end

-- Whether this call has read as much about workers as it may.
function Fleet.is_spent(ctx)
  return get_cache(ctx).budget <= 0
end

-- Returns the workers whose latest heartbeat is under `ms` old, each with its `client_id` and the `pause` that applies
-- to it, if any.
local function read_workers(ctx, ms)
  local workers = {}
  for _, client_id in ipairs(Heartbeats.list_principals(ctx, ms, MAX_READ)) do
    local fields = call('HGETALL', Heartbeats.key(ctx, client_id))
    if not spend(ctx, 1 + #fields / 2) then
      break
    end
    for n = 2, #fields, 2 do
      local worker = Heartbeats.sent_at(fields[n]) > ctx.now - ms and Heartbeats.decode(fields[n])
      if worker then
        worker.client_id = client_id
        worker.pause = worker.holder and Blockers.claimer(ctx, client_id, worker.holder)
        workers[#workers + 1] = worker
      end
    end
  end
  return workers
end

-- Returns whether a live worker would claim a queue's jobs, which is assumed if the search stops at its limit. If none
-- would, also returns the reason code of a pause that keeps one from it.
function Fleet.serves(ctx, queue)
  local fleet = get_cache(ctx)
  fleet.workers = fleet.workers or read_workers(ctx, Heartbeats.TTL_MS)
  local has_access = {}
  local pause
  for _, worker in ipairs(fleet.workers) do
    local client_id = worker.client_id
    if has_access[client_id] ~= false and Heartbeats.asks_for(worker, queue.project, queue.kind) then
      if has_access[client_id] == nil then
        if not spend(ctx, 1) then
          break
        end
        has_access[client_id] = Fleet.may_claim(ctx, client_id, queue.project)
      end
      if has_access[client_id] and not worker.pause then
        return true
      end
      pause = pause or has_access[client_id] and worker.pause
    end
  end
  if Fleet.is_spent(ctx) then
    return true
  end
  return false, pause
end

-- Whether a queue's claims at the time `at` may have come from a worker that has crashed or stopped since.
function Fleet.may_be_gone(ctx, queue, at)
  local fleet = get_cache(ctx)
  fleet.recent = fleet.recent or read_workers(ctx, RECENT_MS)
  for _, worker in ipairs(fleet.recent) do
    local gone_at = worker.seen_at + Heartbeats.TTL_MS
    if at <= gone_at and gone_at <= ctx.now and Heartbeats.asks_for(worker, queue.project, queue.kind) then
      if spend(ctx, 1) and Fleet.may_claim(ctx, worker.client_id, queue.project) then
        return true
      end
    end
  end
  return false
end

-- Returns the holders of the live workers that would claim a queue's jobs if those holders were not paused.
function Fleet.list_paused_holders(ctx, queue)
  local fleet = get_cache(ctx)
  fleet.workers = fleet.workers or read_workers(ctx, Heartbeats.TTL_MS)
  local holders = {}
  for _, worker in ipairs(fleet.workers) do
    local is_paused = worker.pause == 'holder_drained' and Heartbeats.asks_for(worker, queue.project, queue.kind)
    if is_paused and Fleet.may_claim(ctx, worker.client_id, queue.project) then
      holders[#holders + 1] = worker.holder
    end
  end
  return holders
end

-- Whether a principal is enabled, and has a grant that covers the project.
function Fleet.may_claim(ctx, client_id, project)
  local state, has_wildcard, grant =
    unpack(call('HMGET', ctx.prefix .. 'principal:' .. client_id, 'state', 'grant:*', 'grant:' .. project))
  return state == 'live' and (has_wildcard or grant) ~= false
end

-- Returns the time of a process's latest heartbeat, if that is still kept.
local function find_last_heartbeat(ctx, client_id, holder)
  local seen_at = get_cache(ctx).seen_at
  if not seen_at[client_id] then
    local times = {}
    local fields = call('HGETALL', Heartbeats.key(ctx, client_id))
    spend(ctx, 1 + #fields / 2)
    for n = 2, #fields, 2 do
      local worker = Heartbeats.decode(fields[n])
      if worker then
        times[worker.holder] = math.max(times[worker.holder] or 0, worker.seen_at)
      end
    end
    seen_at[client_id] = times
  end
  return seen_at[client_id][holder]
end

-- Whether a process has sent heartbeats, and has stopped without saying so.
function Fleet.is_silent(ctx, client_id, holder)
  local seen_at = client_id and find_last_heartbeat(ctx, client_id, holder or '')
  return seen_at and seen_at <= ctx.now - Heartbeats.TTL_MS
end

-- Returns a process's status (see WORKER_STATUSES in operations/jobs/workers.py), and the time of its latest heartbeat.
function Fleet.status(ctx, client_id, holder)
  local seen_at = find_last_heartbeat(ctx, client_id, holder)
  local pause = Blockers.claimer(ctx, client_id, holder)
  local status = seen_at and 'live' or 'no_heartbeat'
  if call('HGET', ctx.prefix .. 'principal:' .. client_id, 'state') ~= 'live' then
    status = 'disabled'
  elseif Fleet.is_silent(ctx, client_id, holder) then
    status = 'silent'
  elseif ctx.controls and ctx.controls.paused then
    status = 'profile_paused'
  elseif pause then
    status = pause:gsub('drained', 'paused')
  end
  return status, seen_at
end

-- Whether a process that is neither paused nor silent holds one of a queue's jobs. It may be an executor that sends no
-- heartbeats. Checks a sample of the leases, and assumes one once the call may read no more.
function Fleet.has_free_holder(ctx, queue)
  for _, index in ipairs({ 'leases', 'last_leases' }) do
    local key = Queues.key(ctx, index, queue)
    for _, job_id in ipairs(call('ZRANGE', key, '(' .. ctx.now_text, '+inf', 'BYSCORE', 'LIMIT', 0, MAX_LEASES)) do
      local owner, holder = unpack(redis.pcall('HMGET', ctx.prefix .. 'job:' .. job_id, 'owner', 'holder'))
      local is_stopped = owner and (Blockers.claimer(ctx, owner, holder or '') or Fleet.is_silent(ctx, owner, holder))
      if not (spend(ctx, 1) and is_stopped) then
        return true
      end
    end
  end
  return false
end

-- Returns 'principal_drained' or 'holder_drained' if a queue has live workers, but all of them are paused.
function Fleet.find_pause(ctx, queue)
  if not (ctx.controls and (ctx.controls.drained or ctx.controls.holders_due)) then
    return nil
  end
  local _, pause = Fleet.serves(ctx, queue)
  return pause and not Fleet.has_free_holder(ctx, queue) and pause or nil
end

return Fleet
