-- Operator controls: concurrency limits per kind, pauses and quotas. Checking a type of control costs no Redis command
-- unless an operator has set one. Limits and pauses use these hashes:
--
--   limits           maps a kind to its concurrency limit, which is 0 while the kind is paused
--   running:<kind>   for a kind in `limits`, maps each project to its number of leases, and `*` to their sum
--   drained          a field per pause: `principal:<client ID>` or `project:<project>`. For holders, see holders.lua
local Counters = require('engine.store.counters')
local Holders = require('engine.scheduling.holders')
local Queues = require('engine.store.queues')
local RateLimits = require('engine.scheduling.rate_limits')
local int = require('lib.codec').int

local call = redis.call
local Controls = {}

-- Returns the fields of the Redis hash `name` ('limits' or 'drained'), and caches them for this script call. HGETALL is
-- safe here, because both hashes have a size limit.
local function read_hash(ctx, name)
  local cache = ctx.controls[name .. '_cache']
  if not cache then
    cache = {}
    local fields = call('HGETALL', ctx.prefix .. name)
    for n = 1, #fields, 2 do
      cache[fields[n]] = fields[n + 1]
    end
    ctx.controls[name .. '_cache'] = cache
  end
  return cache
end

-- `target` is 'principal', 'holder' or 'project'.
function Controls.is_paused(ctx, target, name)
  if target == 'holder' then
    return Holders.is_paused(ctx, name)
  end
  return ctx.controls and ctx.controls.drained and read_hash(ctx, 'drained')[target .. ':' .. name]
end

function Controls.count_paused_projects(ctx)
  if not (ctx.controls and ctx.controls.drained) then
    return 0
  end
  local count = 0
  for field in pairs(read_hash(ctx, 'drained')) do
    if field:find('^project:') then
      count = count + 1
    end
  end
  return count
end

function Controls.caller_is_paused(ctx)
  return Controls.is_paused(ctx, 'principal', ctx.actor) or Controls.is_paused(ctx, 'holder', ctx.holder)
end

-- Returns a kind's concurrency limit, if it has one.
function Controls.limit(ctx, kind)
  return ctx.controls and ctx.controls.limited and tonumber((read_hash(ctx, 'limits')[kind] or ''):match('^%d+$'))
end

-- Whether any kind has a concurrency limit or a rate limit, or is paused.
function Controls.has_limits(ctx)
  return ctx.controls and (ctx.controls.limited or ctx.controls.throttled)
end

-- Whether this kind has a concurrency limit or a rate limit, or is paused.
function Controls.is_limited(ctx, kind)
  return ctx.controls and (Controls.limit(ctx, kind) or RateLimits.by_kind(ctx)[kind])
end

-- Returns the kinds for which `is_limited` is true.
function Controls.limited_kinds(ctx)
  local kinds = ctx.controls.limited and call('HKEYS', ctx.prefix .. 'limits') or {}
  for kind in pairs(RateLimits.by_kind(ctx)) do
    if not Controls.limit(ctx, kind) then
      kinds[#kinds + 1] = kind
    end
  end
  return kinds
end

-- Returns how many more jobs a kind's concurrency limit allows.
function Controls.free_slots(ctx, kind)
  local limit = Controls.limit(ctx, kind)
  if not limit then
    return math.huge
  end
  local running = ctx.controls.running or {}
  running[kind] = running[kind] or tonumber(call('HGET', ctx.prefix .. 'running:' .. kind, '*')) or 0
  ctx.controls.running = running
  return limit - running[kind]
end

-- Returns how many more jobs of a kind may be claimed.
function Controls.capacity(ctx, kind)
  if not ctx.controls then
    return math.huge
  end
  return math.min(Controls.free_slots(ctx, kind), RateLimits.allowance(ctx, kind))
end

-- Updates the Redis hash `running:<kind>` with a queue's current number of leases. The leases are counted from scratch,
-- so this also initializes the count for a kind that has just been given a limit.
function Controls.recount(ctx, queue)
  if not Controls.limit(ctx, queue.kind) then
    return
  end
  local key = ctx.prefix .. 'running:' .. queue.kind
  local leases = call('ZCARD', Queues.key(ctx, 'leases', queue)) + call('ZCARD', Queues.key(ctx, 'last_leases', queue))
  local counted, total = unpack(call('HMGET', key, queue.project, '*'))
  local change = leases - (tonumber(counted) or 0)
  if change == 0 then
    return
  end
  call('HSET', key, queue.project, int(leases), '*', int((tonumber(total) or 0) + change))
  if leases == 0 then
    call('HDEL', key, queue.project)
  end
  ctx.controls.running = nil
  queue.freed_slots = (queue.freed_slots or 0) - change
end

-- Returns how many more `jobs` and `bytes` a project's quota allows, and the maximum size of a `payload`. A project's
-- own quota overrides the profile's.
local function remaining_quota(ctx, project)
  local payload_max, max_jobs, max_bytes =
    unpack(call('HMGET', ctx.profile_key, 'payload_max', 'max_jobs', 'max_bytes'))
  local own_jobs, own_bytes = unpack(call('HMGET', ctx.prefix .. 'project:' .. project, 'max_jobs', 'max_bytes'))
  local jobs, bytes = Counters.backlog(ctx, project)
  return {
    payload = tonumber(payload_max) or math.huge,
    jobs = (tonumber(own_jobs or max_jobs) or math.huge) - jobs,
    bytes = (tonumber(own_bytes or max_bytes) or math.huge) - bytes,
  }
end

local function charge(ctx, project, bytes, payload_bytes)
  if not (ctx.controls and ctx.controls.quotas) then
    return
  end
  local quotas = ctx.controls.remaining or {}
  local quota = quotas[project] or remaining_quota(ctx, project)
  ctx.controls.remaining = quotas
  quotas[project] = quota
  if payload_bytes > quota.payload then
    return 'QUOTA_EXCEEDED payload'
  end
  if quota.jobs < 1 then
    return 'QUOTA_EXCEEDED jobs'
  end
  if bytes > quota.bytes then
    return 'QUOTA_EXCEEDED bytes'
  end
  quota.jobs = quota.jobs - 1
  quota.bytes = quota.bytes - bytes
end

-- Charges a new job to its project's quota, or returns the error if it does not fit.
function Controls.charge_quota(ctx, project, bytes)
  return charge(ctx, project, bytes, bytes)
end

-- Like `charge_quota`, for a failed job that is queued again. The job's size includes its stored errors. `payload_max`
-- is not checked, because it applies only to new jobs.
function Controls.charge_requeue(ctx, job)
  return charge(ctx, job.project, job.bytes, 0)
end

return Controls
