-- Who gets a free slot of a concurrency limit, a rate limit or a group.
--
-- The queues that want such slots form a line: a kind's projects in the order of its rotation, or a group's kinds in
-- the order of their next job. A claim leaves slots for the queues ahead of it. Otherwise the worker that has just
-- freed a slot would always take it again, because it is the first to know.
--
-- A queue with an idle worker keeps its slot, and that worker is woken. For all the queues whose workers are busy or
-- poll, a line has one reservation, of one slot for five seconds. If that expires unused, two things follow:
--
--   * The line starts no other for ten seconds. Otherwise ten busy workers could idle the slot for 50 seconds.
--   * That queue gets no other until 45 to 60 seconds after it began, and 15 more for each further queue that has
--     missed one. Otherwise four stuck queues could use up every reservation, and starve a fifth behind them.
--
-- So a stuck worker idles a slot during seconds 0 to 5, and again from about second 50 to 55.
--
--   turn:<line>   the queues with a running or missed reservation, and when it began. The line is `kind <kind>` or
--                 `group <project>:<group>`
local Controls = require('engine.scheduling.controls')
local Queues = require('engine.store.queues')
local SlotTimers = require('engine.scheduling.slot_timers')
local Subscriptions = require('engine.scheduling.subscriptions')

local call = redis.call
local RESERVATION_MS = 5000
local INTERVAL_MS = 15000 -- from the start of a missed reservation to that of the line's next
local RETRY_MS = 1000
local TTL_MS = '3600000'
local Reservations = { MAX_RIVALS = 100 }

-- Returns the state of one check of a line. `target` is 'kind' or 'group'. The functions below add these fields:
--   started_at       by queue name, when its running or missed reservation began
--   latest           the latest of those times
--   forgotten        the names of the queues that may get a reservation again
--   reserved_for     the queue ahead that has the reservation, if there is one
--   reserved_until   when that reservation ends
--   is_new           whether this check has started it, so that `save` has to store it
--   all_busy         whether it is known that no queue ahead has an idle worker
function Reservations.line(ctx, target, name)
  return { target = target, name = name, key = ctx.prefix .. 'turn:' .. target .. ' ' .. name }
end

local function read_reservations(ctx, line)
  local fields = call('HGETALL', line.key)
  local memory_ms = (math.min(#fields / 2, Reservations.MAX_RIVALS) + 2) * INTERVAL_MS
  line.started_at = {}
  line.forgotten = {}
  line.latest = -math.huge
  for n = 1, #fields, 2 do
    local started_at = tonumber(fields[n + 1]) or 0
    -- Without the jitter, a worker whose jobs all take 12 seconds would be busy during every reservation.
    local jitter_ms = tonumber(redis.sha1hex(fields[n + 1]):sub(1, 6), 16) % INTERVAL_MS
    if started_at <= ctx.now and ctx.now < started_at + memory_ms + jitter_ms then
      line.started_at[fields[n]] = started_at
      line.latest = math.max(line.latest, started_at)
    else
      table.insert(line.forgotten, fields[n])
    end
  end
end

-- Returns whether a queue without an idle worker has the line's reservation, or gets it now.
local function has_reservation(ctx, line, queue)
  if not line.started_at then
    read_reservations(ctx, line)
  end
  local started_at = line.started_at[queue.name]
  if started_at and ctx.now >= started_at + RESERVATION_MS then
    return false
  end
  if not started_at and ctx.now < line.latest + INTERVAL_MS then
    return false
  end
  if not Subscriptions.has_live_worker(ctx, queue) then
    return false
  end
  line.reserved_for = queue
  line.is_new = not started_at
  line.latest = started_at or ctx.now
  line.reserved_until = line.latest + RESERVATION_MS
  return true
end

-- Returns the most slots to leave for a queue that is ahead in line. Call it for those queues in order, then `save`.
function Reservations.slots_to_keep(ctx, line, queue)
  if Controls.is_paused(ctx, 'project', queue.project) then
    return 0
  end
  if not line.all_busy and Subscriptions.has_idle_worker(ctx, queue) then
    queue.wakeups = math.max(1, queue.wakeups)
    return math.huge
  end
  return has_reservation(ctx, line, queue) and 1 or 0
end

-- Stores what the check of a line has decided. If no slot is left for the caller, a timer checks the line again in a
-- second, or when the reservation ends if that is sooner. The queue ahead may never take its slot.
function Reservations.save(ctx, line, slots_left)
  if line.forgotten and line.forgotten[1] then
    call('HDEL', line.key, unpack(line.forgotten))
  end
  if line.is_new then
    call('HSET', line.key, line.reserved_for.name, ctx.now_text)
    call('PEXPIRE', line.key, TTL_MS)
  end
  if slots_left > 0 then
    return
  end
  SlotTimers.add(ctx, line.target, line.name, math.min(ctx.now + RETRY_MS, line.reserved_until or math.huge))
end

-- Ends the running or missed reservation of a queue that has just got a slot.
function Reservations.served(line, queue)
  call('HDEL', line.key, queue.name)
end

-- Returns how many slots of a kind's limits are left for a queue, and the line if that had to be checked. It writes
-- nothing, so that `explain` can use it.
--
-- Each project ahead keeps one slot at most. With 10 free slots and 3 projects ahead, 7 are left in any case. If that
-- covers the `wanted` slots, this returns 7 without asking which of those projects have a worker.
function Reservations.kind_slots(ctx, queue, wanted)
  local capacity = Controls.capacity(ctx, queue.kind)
  if capacity <= 0 or capacity == math.huge then
    return capacity
  end
  local rotation = ctx.prefix .. 'rotation:' .. queue.kind
  local ahead = call('ZRANK', rotation, queue.project) or 0
  if ahead == 0 or capacity - ahead >= wanted then
    return capacity - ahead
  end
  local rivals = call('ZRANGE', rotation, 0, math.min(ahead, Reservations.MAX_RIVALS) - 1)
  local all_rivals = Subscriptions.merge(ctx, queue.kind, rivals)
  if not all_rivals.subscriptions[1] then
    return capacity
  end
  local line = Reservations.line(ctx, 'kind', queue.kind)
  line.all_busy = not Subscriptions.has_idle_worker(ctx, all_rivals) -- spares a look at each of them
  for _, project in ipairs(rivals) do
    if Reservations.slots_to_keep(ctx, line, Queues.get(ctx, project, queue.kind)) > 0 then
      capacity = capacity - 1
    end
    if capacity == 0 then
      break
    end
  end
  return capacity, line
end

-- Like `kind_slots`, for a caller that is going to use them. `wanted` is 1 by default.
function Reservations.allowance(ctx, queue, wanted)
  local slots, line = Reservations.kind_slots(ctx, queue, wanted or 1)
  if line then
    Reservations.save(ctx, line, slots)
  end
  return slots
end

return Reservations
