-- The state of one call. A function library outlives the call, so modules keep no state other than memo.lua.
--
-- Every script takes the profile's key, and five arguments before its own:
--   identity    a client ID, an operator's name, or a token (see auth.lua)
--   holder      the calling process, for the history
--   request_id, slot, digest    see idempotency.lua; empty for a call that is safe to repeat
local Clock = require('lib.clock')
local Codec = require('lib.codec')
local Limits = require('limits')
local Memo = require('lib.memo')

local call = redis.call
local format = string.format
local NUMBER = Codec.NUMBER
local NEVER = math.huge
local PREFIX = Memo.new(function(profile_key)
  return profile_key:sub(1, -#'profile' - 1)
end)
local HISTORY_KEY = Memo.new(function(prefix)
  return prefix .. 'history'
end)
local MISMATCH = 'SCHEMA the profile now has schema %s, but this process needs schema %d'
local Context = { FIRST_ARGUMENT = 6 }

-- `controls` marks a profile that has a pause, limit or quota. Other profiles never pay for reading them.
local function read_controls(profile_key)
  local paused, drained, holders_due, limited, throttled, quotas =
    unpack(call('HMGET', profile_key, 'paused', 'drained', 'holders_due', 'limited', 'throttled', 'quotas'))
  return {
    paused = paused,
    drained = drained,
    holders_due = holders_due,
    limited = limited,
    throttled = throttled,
    quotas = quotas,
  }
end

-- Returns the context, and the error for a script that writes if the profile now has another version's schema.
function Context.open(keys, args)
  local profile_key = keys[1]
  local prefix = PREFIX[profile_key]
  local now = Clock.now(prefix)
  local profile = call(
    'HMGET',
    profile_key,
    'offset',
    'next_due',
    'idle_until',
    'controls',
    'schema',
    'next_deadline',
    'group_waits_until'
  )
  local schema = NUMBER[profile[5]] or 0 -- 0 until the profile's first event
  local mismatch
  if schema ~= Limits.schema and schema ~= 0 then
    mismatch = format(MISMATCH, profile[5], Limits.schema)
  end
  -- Some fields that other modules fill in are declared here: growing a table costs as much as a command.
  local ctx = {
    prefix = prefix,
    profile_key = profile_key,
    history_key = HISTORY_KEY[prefix],
    now = now,
    now_text = format('%d', now),
    actor = args[1],
    holder = args[2],
    request_id = args[3],
    slot = args[4],
    digest = args[5],
    offset = NUMBER[profile[1]] or 0, -- see queues.lua
    next_due = NUMBER[profile[2]] or NEVER, -- see timers.lua
    next_deadline = profile[6] and NUMBER[profile[6]] or NEVER, -- see deadlines.lua
    has_idle_workers = profile[3] and (NUMBER[profile[3]] or 0) > now, -- see idle_workers.lua
    group_waits_until = profile[7] and NUMBER[profile[7]], -- see groups.lua
    controls = profile[4] and read_controls(profile_key),
    conductor = false,
    granted_project = false,
    principal_key = false, -- see auth.lua
  }
  return ctx, mismatch
end

function Context.profile_name(ctx)
  return ctx.prefix:match('{(.*)}')
end

-- Sets one of the profile's control fields, or clears it if `value` is false, and keeps the `controls` marker in step.
function Context.set_control(ctx, field, value)
  if value then
    call('HSET', ctx.profile_key, field, value)
  else
    call('HDEL', ctx.profile_key, field)
  end
  local controls = read_controls(ctx.profile_key)
  ctx.controls = false
  for _, setting in pairs(controls) do
    if setting then
      ctx.controls = controls
    end
  end
  if ctx.controls then
    call('HSET', ctx.profile_key, 'controls', '1')
  else
    call('HDEL', ctx.profile_key, 'controls')
  end
end

return Context
