-- Acquires, extends or releases the lock that lets one process at a time prune or repair the profile.
-- Flags:     allow-oom
-- Arguments: the lock holder's name; ms to hold it, or 0 to release it; then the numbers of jobs and events deleted
-- Reply:     effect; 0 if the lock could not be acquired, otherwise 1
-- Cost:      O(1)
-- Retry:     extends the lock again; records the deletions only once
local Events = require('lib.events')
local Idempotency = require('lib.idempotency')
local Script = require('lib.script')
local call = redis.call

return Script.operator(function(ctx, name, ttl_ms, jobs, events)
  if ctx.replay then return { 'replayed', 1 } end
  local key = ctx.prefix .. 'maintenance'
  local available = (call('GET', key) or name) == name
  if ttl_ms ~= '0' then
    if available then call('SET', key, name, 'PX', ttl_ms) end
    return { 'unchanged', available and 1 or 0 } -- a lock is safe to lose
  end
  if available then call('DEL', key) end
  if jobs == '0' and events == '0' then return { 'unchanged', 1 } end

  local progress = call('HGET', ctx.profile_key, jobs ~= '0' and 'pruned' or 'checkpoint')
  Events.record_for_profile(ctx, 'profile.pruned', { to = progress, reason = 'jobs ' .. jobs .. ', events ' .. events })
  Idempotency.store(ctx, '')
  return { 'written', 1 }
end, { guard_key = 'maintenance' })
