-- Acquires, extends or releases the lock of `shampoo doctor`. retention.lua deletes nothing while it is held.
-- Always replies 'unchanged', so that the client skips its durability check: losing the lock is safe.
-- Flags:     allow-oom
-- Arguments: the lock holder's name; ms to hold it, or 0 to release it
-- Reply:     'unchanged'; 0 if someone else holds the lock, otherwise 1
-- Cost:      O(1)
-- Retry:     runs again, which is harmless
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
