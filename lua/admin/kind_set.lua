-- Sets or removes a kind's concurrency limit, or pauses or resumes the kind. Running jobs continue.
-- Flags:     allow-oom
-- Arguments: kind; 'limit' and a number, or 'paused' and '1' ('' unsets either); cursor ('' at first)
-- Reply:     effect; a cursor to call again with, while the kind's existing leases are still being counted, or ''
-- Errors:    LIMIT_REACHED
-- Cost:      one page of queues
-- Retry:     returns the first result
local Codec = require('lib.codec')
local Context = require('lib.context')
local Controls = require('engine.controls')
local Events = require('lib.events')
local Idempotency = require('lib.idempotency')
local Index = require('engine.index')
local Limits = require('limits')
local Queues = require('engine.queues')
local Script = require('lib.script')
local Waiters = require('engine.waiters')
local call = redis.call

local PAGE_SIZE = 500

local function count_leases(ctx, kind, cursor)
  if not Controls.limit(ctx, kind) then return '' end
  local names = call('ZRANGE', ctx.prefix .. 'queues', '(' .. cursor, '+', 'BYLEX', 'LIMIT', 0, PAGE_SIZE)
  for _, name in ipairs(names) do
    local project, queue_kind = Codec.split(name)
    if queue_kind == kind then Controls.recount(ctx, Queues.get(ctx, project, kind)) end
  end
  return names[PAGE_SIZE] or ''
end

local function set_effective_limit(ctx, kind, limit)
  local key = ctx.prefix .. 'limits'
  if limit == '' then
    call('HDEL', key, kind)
    call('UNLINK', ctx.prefix .. 'running:' .. kind)
  else
    call('HSET', key, kind, limit)
  end
  Context.set_control(ctx, 'limited', call('EXISTS', key) == 1 and '1')
end

return Script.operator(Index.buffered(function(ctx, kind, field, value, cursor)
  if ctx.replay then return { 'replayed', ctx.replay } end
  local key = ctx.prefix .. 'kind:' .. kind
  local limit, paused, prev = unpack(call('HMGET', key, 'limit', 'paused', 'last_event'))
  local settings = { limit = limit or '', paused = paused or '' }
  if cursor ~= '' or settings[field] == value then return { 'unchanged', count_leases(ctx, kind, cursor) } end
  if settings.limit == '' and not paused and call('HLEN', ctx.prefix .. 'limits') >= Limits.limited_kinds then
    return nil, 'LIMIT_REACHED'
  end

  local event
  if field == 'limit' then
    event = Events.record(ctx, 'kind.limited', kind, { from = limit, to = value, prev = prev })
  else
    event = Events.record(ctx, paused and 'kind.resumed' or 'kind.paused', kind, { prev = prev })
  end
  settings[field] = value
  call('HSET', key, 'limit', settings.limit, 'last_event', event)
  if settings.paused == '' then call('HDEL', key, 'paused') else call('HSET', key, 'paused', '1') end
  set_effective_limit(ctx, kind, settings.paused == '' and settings.limit or '0')
  cursor = count_leases(ctx, kind, '')
  Waiters.wake_for_kind(ctx, kind, math.huge)
  Idempotency.store(ctx, cursor)
  return { 'written', cursor }
end))
