-- Pauses or resumes the profile. While it is paused, other writes are rejected, except for heartbeats, upgrades and
-- revocations. job_watch is accepted too, but then writes nothing.
-- Flags:     allow-oom
-- Arguments: 'paused' or ''; reason
-- Reply:     effect (such as 'written')
-- Cost:      O(1)
-- Retry:     returns the first result if that call replied 'written'; otherwise runs again
local Context = require('lib.context')
local Events = require('lib.events')
local Idempotency = require('lib.idempotency')
local Script = require('entry.script')

return Script.operator(function(ctx, state, reason)
  if ctx.replay then
    return { 'replayed' }
  end
  local pause = state == 'paused'
  local paused = redis.call('HEXISTS', ctx.profile_key, 'paused') == 1
  if paused == pause then
    return { 'unchanged' }
  end

  Events.record_for_profile(ctx, pause and 'profile.paused' or 'profile.resumed', { reason = reason })
  Context.set_control(ctx, 'paused', pause and (reason == '' and '1' or reason))
  Idempotency.store(ctx, '')
  return { 'written' }
end, { while_paused = true })
