-- Sorted sets of short-lived entries, scored by a time after which they no longer count.
local Codec = require('lib.codec')

local call = redis.call
local TEXT = Codec.TEXT
local MAX_DROPPED = 16
local Expiring = {}

-- Adds `member`, which expires at the time `at`, and removes a few entries that have expired. The whole set expires if
-- nothing is added for `ttl_ms`.
function Expiring.add(ctx, key, member, at, ttl_ms)
  local expired = call('ZRANGE', key, '-inf', '(' .. ctx.now_text, 'BYSCORE', 'LIMIT', '0', TEXT[MAX_DROPPED])
  if expired[1] then
    call('ZREM', key, unpack(expired))
  end
  call('ZADD', key, Codec.int(at), member)
  call('PEXPIRE', key, TEXT[ttl_ms])
end

return Expiring
