-- Pauses or resumes the profile. While it is paused, every other write is rejected.
-- Flags:     allow-oom
-- Arguments: 'paused' or ''; reason
-- Reply:     effect
-- Cost:      O(1)
-- Retry:     returns the first result
local Context = require('lib.context')
local Events = require('lib.events')
local Idempotency = require('lib.idempotency')
local Script = require('lib.script')
local call = redis.call

return Script.operator(function(ctx, state, reason)
  if ctx.replay then return { 'replayed' } end
  local pause = state == 'paused'
  local paused, prev = unpack(call('HMGET', ctx.profile_key, 'paused', 'last_event'))
  if (paused and true) == pause then return { 'unchanged' } end

  local name = pause and 'profile.paused' or 'profile.resumed'
  local event = Events.record(ctx, name, Context.profile_name(ctx), { reason = reason, prev = prev })
  call('HSET', ctx.profile_key, 'last_event', event)
  Context.set_control(ctx, 'paused', pause and (reason == '' and '1' or reason))
  Idempotency.store(ctx, '')
  return { 'written' }
end, { while_paused = true })
