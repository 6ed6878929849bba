-- Finds out what keeps a job from being claimed. A check returns a reason code (see operations/reports/explain.py), or
-- nothing if it finds no obstacle. Its second result is the latest time at which the obstacle ends, if that is known.
local Auth = require('lib.auth')
local Controls = require('engine.scheduling.controls')
local Groups = require('engine.scheduling.groups')
local Queues = require('engine.store.queues')
local RateLimits = require('engine.scheduling.rate_limits')
local RateWaits = require('engine.scheduling.rate_waits')
local Records = require('engine.store.records')
local Reservations = require('engine.scheduling.reservations')
local Views = require('engine.views.views')

local call = redis.call
local MAX_SAMPLED = 100
local STATUS_REASONS = {
  completed = 'terminal',
  failed = 'terminal',
  damaged = 'damaged',
  exhausted = 'exhausted',
  claimed = 'leased',
  delayed = 'delayed',
  retrying = 'retrying',
  blocked = 'blocked',
}
local ENDS_WHEN_READY = { leased = true, retrying = true }
local Blockers = {}

-- Returns the lease whose expiry will free a slot. There are `excess` more leases than the limit allows, so the first
-- `excess` expiries free nothing.
local function freeing_lease(leases, excess)
  table.sort(leases, function(a, b)
    return a.ends_at < b.ends_at
  end)
  return leases[excess + 1]
end

-- Returns 'kind_full' if a kind is at its concurrency limit. Expired leases do not count, although the hash
-- `running:<kind>` includes them until timers.lua has handled their expiry.
local function kind_full(ctx, kind)
  local excess = -Controls.free_slots(ctx, kind)
  local leases = {}
  if excess < 0 then
    return
  end
  for _, project in ipairs(call('HRANDFIELD', ctx.prefix .. 'running:' .. kind, MAX_SAMPLED) or {}) do
    for _, index in ipairs({ 'leases', 'last_leases' }) do
      local key = Queues.key(ctx, index, Queues.get(ctx, project, kind))
      local expired = call('ZCOUNT', key, '-inf', ctx.now_text)
      excess = excess - expired
      if excess < 0 then
        return
      end
      local live = call('ZRANGE', key, expired, expired + math.min(excess, MAX_SAMPLED), 'WITHSCORES')
      for n = 2, #live, 2 do
        leases[#leases + 1] = { ends_at = tonumber(live[n]), project = project }
      end
    end
  end
  local lease = freeing_lease(leases, excess)
  return 'kind_full', lease and Auth.covers(ctx, lease.project) and lease.ends_at
end

-- Returns 'rate_limited' or 'kind_full' if a kind is at its rate or concurrency limit. Also returns when a slot becomes
-- free, if that time is known and does not reveal a claim that the caller may not see.
function Blockers.kind(ctx, kind)
  local ends_at, job_id = RateLimits.blocked_until(ctx, kind)
  if ends_at then
    return 'rate_limited', (ctx.has_wildcard or Views.job(ctx, job_id)) and ends_at
  end
  return kind_full(ctx, kind)
end

-- Checks whether a job's group has no slot for it. A job cannot overtake the first job in its group's queue, so the
-- lower of their two `group_limit` values applies.
local function group_full(ctx, queue, job)
  local key = Groups.key(ctx, 'group_leases', job.project, job.group)
  local leases = {}
  local head = Views.job(ctx, Groups.head(ctx, queue, job.group) or job.id) or job
  local stopping_key = Groups.key(ctx, 'group_stopping', job.project, job.group)
  local stopping =
    call('ZRANGE', stopping_key, '(' .. ctx.now_text, '+inf', 'BYSCORE', 'LIMIT', 0, MAX_SAMPLED, 'WITHSCORES')
  local limit = math.min(tonumber(job.group_limit) or 1, tonumber(head.group_limit) or 1)
  local excess = call('SCARD', key) + #stopping / 2 - limit
  if excess < 0 then
    return
  end
  for n, job_id in ipairs(call('SRANDMEMBER', key, MAX_SAMPLED)) do
    leases[n] = { ends_at = tonumber(redis.pcall('HGET', ctx.prefix .. 'job:' .. job_id, 'lease_until')) or 0 }
  end
  for n = 2, #stopping, 2 do
    leases[#leases + 1] = { ends_at = tonumber(stopping[n]) }
  end
  local lease = freeing_lease(leases, excess)
  if not lease or lease.ends_at > ctx.now then
    return 'group_full', lease and lease.ends_at
  end
end

local function has(ctx, key, member)
  return call('ZSCORE', ctx.prefix .. key, member)
end

-- Whether a due job has the index entries that a claim needs to find it: either a timer that will move it to its queue,
-- or an entry in that queue.
local function is_indexed(ctx, queue, job)
  local index = job.retrying and 'retrying:' or 'delayed:'
  if job.state == 'claimed' then
    index = 'leases:'
  end
  if has(ctx, index .. queue.name, job.id) then
    return has(ctx, 'timers', queue.name)
  end
  if job.group then
    return call('ZSCORE', Groups.queue_key(ctx, queue, job.group), job.id)
  end
  local is_in_rotations = has(ctx, 'kinds:' .. job.project, job.kind)
    and has(ctx, 'rotation:' .. job.kind, job.project)
    and has(ctx, 'rotation:', job.project)
  return has(ctx, 'ready:' .. queue.name, job.id) and (is_in_rotations or RateWaits.is_held(ctx, queue))
end

-- If the job's group is delayed now, returns the time at which that delay ends. Otherwise returns nil.
function Blockers.group_delay_end(ctx, job)
  if not (job.group and job.project) then
    return nil
  end
  local ends_at = Groups.delayed_until(ctx, job.project, job.group)
  if ends_at and ends_at > ctx.now then
    return ends_at
  end
  return nil
end

-- Checks whether a job's status, its deadline, missing data, its customer's rate or its group keeps it from being
-- claimed. If so, returns a reason code and, if known, when the obstacle ends. Does not check pauses, the limits of the
-- whole kind, or reserved slots.
function Blockers.job(ctx, job)
  local reason = STATUS_REASONS[job.status]
  if reason ~= 'damaged' and Records.is_overdue(ctx, job) then
    return 'ttl_expired'
  end
  if reason == 'delayed' then
    return reason, tonumber(job.due_at)
  end
  if reason then
    return reason, ENDS_WHEN_READY[reason] and tonumber(job.ready_at)
  end
  if call('TYPE', ctx.prefix .. 'payload:' .. job.id).ok ~= 'string' then
    return 'damaged'
  end
  local queue = Queues.get(ctx, job.project, job.kind)
  if not is_indexed(ctx, queue, job) then
    return 'unindexed'
  end
  local rate_end = RateLimits.customer_blocked_until(ctx, queue, job.group)
  if rate_end then
    return 'rate_limited', rate_end
  end
  if not job.group then
    return
  end
  local delay_end = Blockers.group_delay_end(ctx, job)
  if delay_end then
    return 'group_delayed', delay_end
  end
  return group_full(ctx, queue, job)
end

-- Returns 'slot_reserved' if the job's kind or group has free slots, but other queues get them first (see
-- reservations.lua). Also returns when the reservation ends, if there is one and the caller may see its project. Call
-- this only if nothing else blocks the job.
function Blockers.reservation(ctx, queue, job)
  local slots, line = Reservations.kind_slots(ctx, queue, 1)
  if not (line and slots <= 0) and job.group then
    local _, score, limit = Groups.peek(ctx, Groups.queue_key(ctx, queue, job.group), 0)
    local used = Groups.used_slots(ctx, queue.project, job.group)
    if score then
      slots, line = Groups.slots_left(ctx, queue, job.group, used, score, limit)
    end
  end
  if not (line and slots <= 0) then
    return nil
  end
  local is_visible = line.reserved_for and Auth.covers(ctx, line.reserved_for.project)
  return 'slot_reserved', is_visible and line.reserved_until
end

-- Returns the pause that keeps a process from claiming, if any.
function Blockers.claimer(ctx, client_id, holder)
  if Controls.is_paused(ctx, 'principal', client_id) then
    return 'principal_drained'
  end
  return Controls.is_paused(ctx, 'holder', holder) and 'holder_drained' or nil
end

-- Returns a list of the pauses that apply to the caller and, if given, to a queue; the broadest first. The caller's own
-- pauses do not count for an operator, or with `is_observer`.
function Blockers.controls(ctx, queue, is_observer)
  local is_claimer = not (ctx.operator or is_observer)
  local reasons = {}
  local function add(reason, applies)
    reasons[#reasons + 1] = applies and reason or nil
  end
  add('profile_paused', ctx.controls and ctx.controls.paused)
  add('principal_drained', is_claimer and Controls.is_paused(ctx, 'principal', ctx.actor))
  add('holder_drained', is_claimer and Controls.is_paused(ctx, 'holder', ctx.holder))
  add('project_drained', queue and Controls.is_paused(ctx, 'project', queue.project))
  add('kind_paused', queue and Controls.limit(ctx, queue.kind) == 0)
  return reasons
end

return Blockers
