-- Timers for jobs that wait for a slot of their group or kind. timers.lua handles the timers that are due.
--
-- A slot can become free while no script runs: a reservation expires (see reservations.lua), or a cancelled job's lease
-- ends. So if a cancelled job holds its group's only slot until second 5, we set a timer for second 5. An idle worker
-- polls at that time, and its claim checks the group again.
--
-- The timers are stored in the Redis sorted set `rechecks`. A member is `group <project>:<group>`, `kind <kind>`, or
-- `queue <project>:<kind>` for a queue that rate_waits.lua holds. Its score is the time at which to check it again.
local Context = require('lib.context')
local int = require('lib.codec').int

local call = redis.call
local MAX_POPPED = 16
local SlotTimers = {}

-- Sets the profile's `next_due`, the lower bound of all its timers.
function SlotTimers.set_next_due(ctx, at)
  ctx.check_timer_wakeups = true
  Context.set_due_time(ctx, 'next_due', at)
end

-- Sets a timer to check something again at the time `at`, unless it already has an earlier timer. `target` is 'group',
-- 'kind' or 'queue'.
function SlotTimers.add(ctx, target, name, at)
  if call('ZADD', ctx.prefix .. 'rechecks', 'LT', 'CH', int(at), target .. ' ' .. name) == 0 then
    return
  end
  ctx.check_timer_wakeups = true
  if at < ctx.next_due then
    SlotTimers.set_next_due(ctx, at)
  end
end

-- Removes some of the timers that are due, and returns their targets and names.
function SlotTimers.pop_due(ctx)
  local key = ctx.prefix .. 'rechecks'
  local due = {}
  for n, member in ipairs(call('ZRANGE', key, '-inf', ctx.now_text, 'BYSCORE', 'LIMIT', 0, MAX_POPPED)) do
    local target, name = member:match('^(%S*) ?(.*)')
    due[n] = { target = target, name = name }
    call('ZREM', key, member)
  end
  return due
end

return SlotTimers
