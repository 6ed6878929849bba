-- Refuses new work on a server that evicts any key when it is full, because a job could then vanish after it was
-- accepted. INFO costs more than a create, so the profile's field `eviction_checked_at` makes a passed check last a
-- second. A failed check is never cached, so new work is accepted as soon as the setting is corrected.
local Memory = require('lib.memory')

local CHECK_MS = 1000
local Eviction = {}

local function is_due(ctx)
  return math.abs(ctx.now - ctx.eviction_checked_at) >= CHECK_MS
end

-- A client with SHAMPOO_ALLOW_EVICTION declares the profile's key a second time; see transport/scripting.py.
local function is_allowed(keys)
  return #keys > 1 and keys[#keys] == keys[1]
end

function Eviction.may_evict_jobs(ctx)
  local memory = Memory.read(ctx)
  return memory.maximum > 0 and memory.policy:find('^allkeys')
end

-- Returns the error for a call that would create work, or nil.
function Eviction.check(ctx, keys)
  if is_due(ctx) and not is_allowed(keys) and Eviction.may_evict_jobs(ctx) then
    return 'EVICTING ' .. Memory.read(ctx).policy
  end
end

-- Records that the check has passed. Call it only after a write, because a rejected call must change nothing.
function Eviction.record_check(ctx, keys)
  if is_due(ctx) and not is_allowed(keys) then
    redis.call('HSET', ctx.profile_key, 'eviction_checked_at', ctx.now_text)
  end
end

return Eviction
