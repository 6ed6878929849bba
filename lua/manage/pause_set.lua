-- Stops or resumes new claims for a principal, a holder or a project. Running jobs continue.
-- Pausing a holder again replies 'unchanged', but postpones the expiry of its pause (see holders.lua).
-- Flags:     allow-oom
-- Arguments: 'principal', 'holder' or 'project'; its name; 'drained' to pause, or '' to resume
-- Reply:     effect (such as 'written')
-- Errors:    UNKNOWN_PRINCIPAL, LIMIT_REACHED
-- Cost:      O(Limits.drained), plus a bounded search for idle workers
-- Retry:     returns the first result if that call replied 'written'; otherwise runs again
local Context = require('lib.context')
local Events = require('lib.events')
local Holders = require('engine.scheduling.holders')
local Idempotency = require('lib.idempotency')
local IdleWorkers = require('engine.scheduling.idle_workers')
local Index = require('engine.lifecycle.index')
local Limits = require('limits')
local Script = require('entry.script')

local call = redis.call

local function is_full(ctx)
  return call('HLEN', ctx.prefix .. 'drained') + #Holders.list(ctx) >= Limits.drained
end

-- Pauses or resumes a principal or a project. The pause is stored both in the target's hash and in the index `drained`.
local function set_in_record(ctx, target, name, pause, event_name)
  local entry = target .. ':' .. name
  local index = ctx.prefix .. 'drained'
  local key = ctx.prefix .. entry
  local fields = { project = target == 'project' and name, prev = call('HGET', key, 'last_event') }
  call('HSET', key, 'last_event', Events.record(ctx, event_name, name, fields))
  if pause then
    call('HSET', key, 'drained', '1')
    call('HSET', index, entry, '1')
  else
    call('HDEL', key, 'drained')
    call('HDEL', index, entry)
  end
  Context.set_control(ctx, 'drained', call('EXISTS', index) == 1 and '1')
end

return Script.operator(Index.buffered(function(ctx, target, name, state)
  if ctx.replay then
    return { 'replayed' }
  end
  local key = ctx.prefix .. target .. ':' .. name
  local pause = state == 'drained'
  if target == 'principal' and call('HEXISTS', key, 'state') == 0 then
    return nil, 'UNKNOWN_PRINCIPAL'
  end
  local was_paused
  if target == 'holder' then
    was_paused = Holders.is_paused(ctx, name)
    if was_paused and pause then
      Holders.set(ctx, name, true)
    end
  else
    was_paused = call('HEXISTS', key, 'drained') == 1
  end
  if was_paused == pause then
    return { 'unchanged' }
  end
  if pause and is_full(ctx) then
    return nil, 'LIMIT_REACHED'
  end

  local event_name = target .. (pause and '.drained' or '.resumed')
  if target == 'holder' then
    -- Remove expired pauses first, so that the history shows the expiry of this holder's old pause before its new one.
    Holders.remove_expired(ctx)
    Events.record(ctx, event_name, name, {})
    Holders.set(ctx, name, pause)
  else
    set_in_record(ctx, target, name, pause, event_name)
  end
  if target == 'project' and not pause then
    IdleWorkers.wake_for_project(ctx, name)
    -- Idle workers ignored the project's timers while it was paused. Make sure that a worker polls when the next timer
    -- is due.
    ctx.check_timer_wakeups = true
  elseif not pause then
    IdleWorkers.request_polls(ctx, target == 'principal' and 'client_id' or 'holder', name)
  end
  Idempotency.store(ctx, '')
  return { 'written' }
end))
