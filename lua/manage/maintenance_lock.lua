-- Acquires, extends or releases the lock of `shampoo doctor`. retention.lua deletes nothing while it is held.
-- Flags:     allow-oom
-- Arguments: the lock holder's name; ms to hold it, or 0 to release it
-- Reply:     'unchanged', because a lock is safe to lose; 1 if it was free or the caller's, otherwise 0
-- Cost:      O(1)
-- Retry:     extends the lock again
local Script = require('entry.script')
local int = require('lib.codec').int

local call = redis.call

return Script.operator(function(ctx, name, ttl_ms)
  local key = ctx.prefix .. 'maintenance'
  if (call('GET', key) or name) ~= name then
    return { 'unchanged', 0 }
  end
  if ttl_ms == '0' then
    call('DEL', key)
    call('HDEL', ctx.profile_key, 'hold_until')
  else
    call('SET', key, name, 'PX', ttl_ms)
    call('HSET', ctx.profile_key, 'hold_until', int(ctx.now + ttl_ms))
  end
  return { 'unchanged', 1 }
end, { guard_key = 'maintenance' })
