-- Sets or removes a kind's concurrency or rate limit, or pauses or resumes the kind. Running jobs continue.
-- A token can only pause and resume. That affects every project, so it must be a conductor's with the wildcard grant.
-- Flags:     allow-oom
-- Arguments: kind; 'limit' and a number, 'rate' and a rate, or 'paused' and '1' ('' unsets each); cursor ('' at first)
-- Reply:     effect; a cursor to call again with, while the kind's existing leases are still being counted, or ''
-- Errors:    DENIED, LIMIT_REACHED
-- Cost:      one page of queues
-- Retry:     returns the first result
local Codec = require('lib.codec')
local Context = require('lib.context')
local Controls = require('engine.scheduling.controls')
local Events = require('lib.events')
local Idempotency = require('lib.idempotency')
local IdleWorkers = require('engine.scheduling.idle_workers')
local Index = require('engine.lifecycle.index')
local Limits = require('limits')
local Queues = require('engine.store.queues')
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

-- Updates the index that claims read. Removing a limit also removes the record of its usage.
local function set_effective_limit(ctx, storage, kind, limit)
  local key = ctx.prefix .. storage.index
  if limit == '' then
    call('HDEL', key, kind)
    call('UNLINK', ctx.prefix .. storage.usage .. kind)
    Queues.unpark_all(ctx)
  else
    call('HSET', key, kind, limit)
  end
  Context.set_control(ctx, storage.flag, call('EXISTS', key) == 1 and '1')
end

return Script.operator(
  Index.buffered(function(ctx, kind, field, value, cursor)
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
    if cursor ~= '' or settings[field] == value then
      return { 'unchanged', count_leases(ctx, kind, cursor) }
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
    cursor = count_leases(ctx, kind, '')
    if field == 'rate' and value ~= '' then
      Index.watch_rate(ctx, kind, 0)
    end
    IdleWorkers.wake_for_kind(ctx, kind, math.huge)
    ctx.check_timer_wakeups = true -- nobody polls for the timers of a paused kind
    Idempotency.store(ctx, cursor)
    return { 'written', cursor }
  end),
  { tokens = true }
)
