-- Sets or removes a kind's concurrency or rate limit, or pauses or resumes the kind. Running jobs continue.
-- A caller with a token can only pause and resume. That affects every project, so the caller must be a conductor with
-- the wildcard grant.
-- Flags:     allow-oom
-- Arguments: kind; setting ('limit', 'rate' or 'paused'); its value (a number, a rate or '1'), or '' to unset it;
--            cursor ('' in the first call); for a rate, whom it is for: 'kind', 'group' or 'project'
-- Reply:     effect (such as 'written'); a cursor, or '' when done. If the kind is paused or has a concurrency limit,
--            the script counts its running jobs, one page of queues per call. For a customer's rate, it ends the
--            waits for the old one, a page per call. The client must call again with each cursor that it gets.
-- Errors:    DENIED, LIMIT_REACHED
-- Cost:      one page of queues or timers
-- Retry:     returns the first result if that call replied 'written'; otherwise runs again
local Codec = require('lib.codec')
local Context = require('lib.context')
local Controls = require('engine.scheduling.controls')
local Events = require('lib.events')
local Idempotency = require('lib.idempotency')
local IdleWorkers = require('engine.scheduling.idle_workers')
local Index = require('engine.lifecycle.index')
local Limits = require('limits')
local Queues = require('engine.store.queues')
local RateLimits = require('engine.scheduling.rate_limits')
local RateWaits = require('engine.scheduling.rate_waits')
local Script = require('entry.script')

local call = redis.call

local PAGE_SIZE = 500
local CONCURRENCY = { index = 'limits', usage = 'running:', flag = 'limited', event = 'kind.limited' }
local RATE = { index = 'rate_limits', usage = 'rate_log:', flag = 'throttled', event = 'kind.rate_limited' }

local function count_leases(ctx, kind, cursor)
  if not Controls.limit(ctx, kind) then
    return ''
  end
  local names = call('ZRANGE', ctx.prefix .. 'queues', '(' .. cursor, '+', 'BYLEX', 'LIMIT', 0, PAGE_SIZE)
  for _, name in ipairs(names) do
    local project, queue_kind = Codec.split(name)
    if queue_kind == kind then
      Controls.recount(ctx, Queues.get(ctx, project, kind))
    end
  end
  return names[PAGE_SIZE] or ''
end

-- Does a page of the work that follows a change, and returns the next cursor.
local function follow_up(ctx, kind, per, cursor)
  if per == 'group' or per == 'project' then
    return RateWaits.recheck_all(ctx, cursor)
  end
  return count_leases(ctx, kind, cursor)
end

-- Returns a kind's `rates` (see rate_limits.lua) with one of them set to `rate`, or removed if that is ''. A rate per
-- group and a rate per project replace each other.
local function replace_rate(rates, per, rate)
  local overall, customer = RateLimits.parse(rates)
  if per == 'kind' then
    overall = rate ~= '' and { text = rate }
  elseif rate ~= '' then
    customer = { text = rate .. ' per ' .. per }
  elseif customer and customer.per == per then
    customer = nil
  end
  if overall and customer then
    return overall.text .. ', ' .. customer.text
  end
  return overall and overall.text or customer and customer.text or ''
end

-- Writes a kind's limit to `limits` or `rate_limits`, the hashes that claims read. A limit of '' removes it, along with
-- the kind's count of running jobs or its log of recent claims.
local function set_effective_limit(ctx, storage, kind, limit)
  local key = ctx.prefix .. storage.index
  if limit == '' then
    call('HDEL', key, kind)
  else
    call('HSET', key, kind, limit)
  end
  if limit == '' or storage == RATE and not RateLimits.parse(limit) then
    call('UNLINK', ctx.prefix .. storage.usage .. kind)
    Queues.unpark_all(ctx)
  end
  Context.set_control(ctx, storage.flag, call('EXISTS', key) == 1 and '1')
end

return Script.operator(
  Index.buffered(function(ctx, kind, field, value, cursor, per)
    if not (ctx.operator or ctx.conductor and ctx.has_wildcard and field == 'paused') then
      return nil, 'DENIED'
    end
    if ctx.replay then
      return { 'replayed', ctx.replay }
    end
    local key = ctx.prefix .. 'kind:' .. kind
    local storage = field == 'rate' and RATE or CONCURRENCY
    local limit, rate, paused, prev = unpack(call('HMGET', key, 'limit', 'rate', 'paused', 'last_event'))
    local settings = { limit = limit or '', rate = rate or '', paused = paused or '' }
    local index = ctx.prefix .. storage.index
    if field == 'rate' then
      value = replace_rate(settings.rate, per, value)
    end
    if cursor ~= '' or settings[field] == value then
      return { 'unchanged', follow_up(ctx, kind, per, cursor) }
    end
    if call('HEXISTS', index, kind) == 0 and call('HLEN', index) >= Limits.limited_kinds then
      return nil, 'LIMIT_REACHED kinds'
    end

    local event
    if field == 'paused' then
      event = Events.record(ctx, paused and 'kind.resumed' or 'kind.paused', kind, { prev = prev })
    else
      event = Events.record(ctx, storage.event, kind, { from = settings[field], to = value, prev = prev })
    end
    settings[field] = value
    call('HSET', key, 'last_event', event)
    if value == '' then
      call('HDEL', key, field)
    else
      call('HSET', key, field, value)
    end
    local concurrency = settings.paused == '' and settings.limit or '0'
    set_effective_limit(ctx, storage, kind, storage == RATE and settings.rate or concurrency)
    cursor = follow_up(ctx, kind, per, '')
    if field == 'rate' and RateLimits.by_kind(ctx)[kind] then
      Index.watch_rate(ctx, kind, 0)
    end
    IdleWorkers.wake_for_kind(ctx, kind, math.huge)
    -- Idle workers ignore the timers of a paused kind. If the kind was resumed, a worker must now wake up for them.
    ctx.check_timer_wakeups = true
    Idempotency.store(ctx, cursor)
    return { 'written', cursor }
  end),
  { tokens = true }
)
