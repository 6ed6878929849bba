-- A holder is one process, so its pause expires after Limits.holder_pause without a heartbeat or claim. One that is
-- paused on day 0 and sends its last heartbeat on day 2 is paused until day 9.
--
-- The entries are in the profile's hash, because an ACL lets clients write that, but not `drained`:
--   holder:<holder>   when the holder's pause expires
--   holders_due       a lower bound of those times, so that looking for expired entries normally costs no command
local Context = require('lib.context')
local Events = require('lib.events')
local Limits = require('limits')
local int = require('lib.codec').int

local call = redis.call
local Holders = {}

-- Returns the names of the paused holders, those whose pause has expired, and the earliest time of any entry.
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

-- Pauses a holder for the full time, or resumes it.
function Holders.set(ctx, holder, pause)
  if pause then
    restart(ctx, holder)
  else
    call('HDEL', ctx.profile_key, 'holder:' .. holder)
  end
  update_due(ctx)
end

-- Gives the caller's pause the full time again. One that has expired stays so.
function Holders.renew(ctx)
  if Holders.is_paused(ctx, ctx.holder) then
    restart(ctx, ctx.holder)
  end
end

-- Removes the expired entries, with an event for each. Nobody needs waking: a holder that waits would have renewed.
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
