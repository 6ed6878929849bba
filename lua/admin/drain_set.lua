-- Stops or resumes new claims for a principal, a holder or a project. Running jobs continue.
-- Flags:     allow-oom
-- Arguments: 'principal', 'holder' or 'project'; its name; 'drained' or ''
-- Reply:     effect
-- Errors:    UNKNOWN_PRINCIPAL, LIMIT_REACHED
-- Cost:      O(1), plus a bounded search for waiters
-- Retry:     returns the first result
local Context = require('lib.context')
local Events = require('lib.events')
local Idempotency = require('lib.idempotency')
local Index = require('engine.index')
local Limits = require('limits')
local Script = require('lib.script')
local Waiters = require('engine.waiters')
local call = redis.call

return Script.operator(Index.buffered(function(ctx, target, name, state)
  if ctx.replay then return { 'replayed' } end
  local entry, index, drain = target .. ':' .. name, ctx.prefix .. 'drained', state == 'drained'
  local key = ctx.prefix .. entry
  local drained, prev, principal_state = unpack(call('HMGET', key, 'drained', 'last_event', 'state'))
  if target == 'principal' and not principal_state then return nil, 'UNKNOWN_PRINCIPAL' end
  if (drained and true) == drain then return { 'unchanged' } end
  if drain and call('HLEN', index) >= Limits.drained then return nil, 'LIMIT_REACHED' end

  local project, verb = target == 'project' and name, drain and '.drained' or '.resumed'
  local event = Events.record(ctx, target .. verb, name, { project = project, prev = prev })
  call('HSET', key, 'last_event', event)
  if drain then
    call('HSET', key, 'drained', '1')
    call('HSET', index, entry, '1')
  else
    call('HDEL', key, 'drained')
    call('HDEL', index, entry)
  end
  Context.set_control(ctx, 'drained', call('EXISTS', index) == 1 and '1')
  if project and not drain then
    Waiters.wake_for_project(ctx, project)
    ctx.check_timer_polls = true -- nobody polls for the timers of a drained project
  elseif not drain then
    Waiters.request_polls(ctx, target == 'principal' and 'client_id' or 'holder', name)
  end
  Idempotency.store(ctx, '')
  return { 'written' }
end))
