-- Pauses and resumes holders. A holder is one process that claims jobs. It may exit and never return, so its pause
-- expires after Limits.holder_pause (7 days) without a heartbeat or claim. For example, a holder that is paused on day
-- 0 and last seen on day 2 stays paused until day 9.
--
-- Pauses of principals and projects are in the hash `drained`, which the ACL does not let workers write. But a paused
-- worker has to renew its own pause, so the pauses of holders are fields of the profile's hash instead:
--   holder:<holder>   when the holder's pause expires
--   holders_due       no pause expires before this time, so until then scripts need not look for expired pauses
local Context = require('lib.context')
local Events = require('lib.events')
local Limits = require('limits')
local int = require('lib.codec').int

local call = redis.call
local Holders = {}

-- Returns three values: the holders that are paused, the holders whose pause has expired, and the earliest expiry time
-- in either list.
function Holders.list(ctx)
  local paused = {}
  local expired = {}
  local first
  local fields = call('HGETALL', ctx.profile_key)
  for n = 1, #fields, 2 do
    local holder = fields[n]:match('^holder:(.*)')
    if holder then
      local expires_at = tonumber(fields[n + 1]) or 0
      table.insert(expires_at > ctx.now and paused or expired, holder)
      first = math.min(first or math.huge, expires_at)
    end
  end
  return paused, expired, first
end

function Holders.is_paused(ctx, holder)
  if not (ctx.controls and ctx.controls.holders_due) then
    return false
  end
  return (tonumber(call('HGET', ctx.profile_key, 'holder:' .. holder)) or 0) > ctx.now
end

local function restart(ctx, holder)
  call('HSET', ctx.profile_key, 'holder:' .. holder, int(ctx.now + Limits.holder_pause))
end

local function update_due(ctx)
  local _, _, first = Holders.list(ctx)
  Context.set_control(ctx, 'holders_due', first and int(first))
end

-- Pauses a holder for Limits.holder_pause from now, or resumes it.
function Holders.set(ctx, holder, pause)
  if pause then
    restart(ctx, holder)
  else
    call('HDEL', ctx.profile_key, 'holder:' .. holder)
  end
  update_due(ctx)
end

-- If the calling process is paused, extends its pause to Limits.holder_pause from now. Does not renew an expired pause.
function Holders.renew(ctx)
  if Holders.is_paused(ctx, ctx.holder) then
    restart(ctx, ctx.holder)
  end
end

-- Removes the expired pauses, and records an event for each. It wakes no worker: if the holder were still waiting for
-- jobs, its polls would have renewed the pause.
function Holders.remove_expired(ctx)
  local due = ctx.controls and ctx.controls.holders_due
  if not due or (tonumber(due) or 0) > ctx.now then
    return
  end
  local _, expired = Holders.list(ctx)
  local caller = ctx.caller
  ctx.caller = Events.SYSTEM_CALLER
  for _, holder in ipairs(expired) do
    Events.record(ctx, 'holder.expired', holder, {})
    call('HDEL', ctx.profile_key, 'holder:' .. holder)
  end
  ctx.caller = caller
  update_due(ctx)
end

return Holders
