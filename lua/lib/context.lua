-- The state of one call. A function library outlives the call, so modules keep no state other than memo.lua.
--
-- Every script takes the profile's key, and five arguments before its own:
--   identity    a client ID, an operator's name, or a token (see auth.lua)
--   holder      the calling process, for the history
--   request_id, slot, digest    see idempotency.lua; empty for a call that is safe to repeat
--
-- The fields of `ctx`, under the module that owns them. Others may read a field, and write it only where this says so.
-- Fields that `Context.open` does not set are nil until their owner needs them.
--
-- context.lua
--   prefix, profile_key, history_key   the start of the profile's keys, and its two most used keys
--   now, now_text         the server's time in milliseconds, read once
--   holder                the calling process
--   controls              falsy unless the profile has a pause, limit or quota. It has the flags of `read_controls`,
--                         and controls.lua and rate_limits.lua cache what they read in it
-- auth.lua
--   actor                 the caller's client ID, or an operator's name
--   operator, conductor, has_wildcard   the caller's rights
--   principal_key, granted_project, grants, projects   what has been read of its grants
-- idempotency.lua
--   request_id, slot, digest   the call's identity; a script that closes another call replaces them with that call's
--   record_key, request_number, bucket   where the call's result is stored
-- script.lua
--   replay                the first call's result, if this call is a retry
--   operator_action       whether the call came through an operator's command
-- events.lua
--   caller                the `caller` field of events; a change that nobody asked for replaces it for a moment
--   newest_event          the number of the newest event, as text
-- memory.lua
--   memory                the server's `maxmemory`, and how much of it is used
-- queues.lua
--   queues, last_queue    the queues that this call has used; retention.lua starts a new list
--   offset, offset_changed   the part of a position that does not come from events
-- slot_timers.lua
--   next_due              a lower bound of all timers; 0 while bounded steps have work left
-- groups.lua
--   group_waits_until     until when plain claims subscribe, because a job has had to wait for its group
-- idle_workers.lua
--   has_idle_workers      false if it is certain that there are none
--   wake_budget           how many more idle workers this call may wake, or pass over
-- subscriptions.lua
--   searched_bytes        how much this call has read in search of idle workers
-- timer_wakeups.lua
--   check_timer_wakeups   any module sets it after a change to the timers or to the idle workers; index.lua then makes
--                         sure that someone polls for the next timer
-- index.lua
--   next_deadline         a lower bound of the times at which jobs become overdue
-- timers.lua
--   promoted              whether this call has promoted due jobs, which it does only once
--   kinds_to_wake         the kinds whose slot timers were due
-- retention.lua
--   steps_due             how many retention steps follow the call; any module adds to it
--   is_retry              finished.lua sets it if the call has retried a failed job
-- claims.lua
--   spec                  the claim spec while a claim is choosing jobs, for groups.lua
-- metrics.lua
--   latest_claims         a query's cache of when each queue was last claimed from
-- views.lua
--   has_damaged           a query's cache of whether any job is in quarantine
-- unserved.lua
--   fleet, kind_blockers   a query's caches of the live workers, and of the kinds at a limit
-- findings.lua
--   repair, findings, fixed   whether to apply fixes, what was found, and whether anything was fixed
-- commands.lua
--   lines                 the output of a redis-cli command
-- oldest.lua
--   entries_read          how many index entries it has read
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
