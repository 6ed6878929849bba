-- Timers for jobs that wait for a slot, which timers.lua runs.
--
-- No script runs when a reservation or a cancelled job's lease ends. If a group's slot is reserved until second 5, a
-- slot timer makes the next call from then on check the group again, and has an idle worker make that call.
--
--   rechecks   `group <project>:<group>` and `kind <kind>`, by the time at which their waiting jobs may get a slot
local int = require('lib.codec').int

local call = redis.call
local MAX_POPPED = 16
local SlotTimers = {}

-- Sets the profile's `next_due`, the lower bound of all its timers.
function SlotTimers.set_next_due(ctx, at)
  ctx.next_due = at
  ctx.check_timer_wakeups = true
  if at == math.huge then
    return call('HDEL', ctx.profile_key, 'next_due')
  end
  call('HSET', ctx.profile_key, 'next_due', int(at))
end

-- `target` is 'group' or 'kind'. An earlier timer stays in force.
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
