-- Who gets a free slot of a concurrency limit, a rate limit or a group.
--
-- The queues that want such slots form a line. For a kind's limit, the line has one queue per project, in round-robin
-- order. For a group, it has one queue per kind, ordered by each queue's next job. A claim leaves slots for the queues
-- ahead of its own. Otherwise the worker that has just freed a slot would always take it again, because that worker is
-- the first to know.
--
-- If a queue ahead has an idle worker, a slot is left for that queue and the worker is woken. If its workers are busy
-- or only poll, the queue needs a reservation, which holds one slot for five seconds. A line has one reservation at a
-- time. If a queue misses its reservation by not claiming in time, two things follow:
--
--   * The line starts no new reservation for ten seconds. Otherwise ten busy workers could keep the slot unused for 50
--     seconds.
--   * That queue gets no new reservation until 45 to 60 seconds after the missed one began. Each other queue that has
--     missed a reservation adds 15 seconds to this wait. Otherwise four stuck queues could use up every reservation,
--     and starve a fifth behind them.
--
-- For example, one stuck worker keeps a slot unused for five seconds out of every 45 to 60.
--
-- A woken worker is no longer idle, but its claim takes a moment to arrive. Its slot is kept for up to a second even if
-- its queue can get no reservation. Otherwise a worker with a faster network would take that slot every time.
--
-- The Redis hash `turn:<line>` maps each queue with an active or missed reservation to the time when that reservation
-- began. `<line>` is `kind <kind>` or `group <project>:<group>`. The sorted set `idle:woken <kind>` has
-- `<waiter> <queue's name>` for each worker that was woken for a slot, by the time until which that slot is kept.
local Controls = require('engine.scheduling.controls')
local Expiring = require('lib.expiring')
local Queues = require('engine.store.queues')
local SlotTimers = require('engine.scheduling.slot_timers')
local Subscriptions = require('engine.scheduling.subscriptions')

local call = redis.call
local RESERVATION_MS = 5000
-- The least time from the start of a reservation that expired unused to the next one for the same kind or group.
local INTERVAL_MS = 15000
local RETRY_MS = 1000
local WOKEN_MS = 1000
local TTL_MS = '3600000'
local Reservations = { MAX_RIVALS = 100 }

-- Returns a new table for working out who gets the free slots of a kind or group. `target` is 'kind' or 'group'. The
-- functions below add these fields:
--   started_at       by queue name, when its active or missed reservation began
--   latest           the latest of those times
--   forgotten        the names of the queues that may get a reservation again
--   reserved_for     the queue ahead that has the reservation, if there is one
--   reserved_until   when that reservation ends
--   is_new           whether that reservation has just been started, so that `save` has to store it
--   woken            a cache of `read_woken`, by kind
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
    -- Add jitter to the time after which a queue that missed its reservation can get another. With a fixed interval, a
    -- worker whose jobs all take 12 seconds could be busy during every reservation.
    local jitter_ms = tonumber(redis.sha1hex(fields[n + 1]):sub(1, 6), 16) % INTERVAL_MS
    if started_at <= ctx.now and ctx.now < started_at + memory_ms + jitter_ms then
      line.started_at[fields[n]] = started_at
      line.latest = math.max(line.latest, started_at)
    else
      table.insert(line.forgotten, fields[n])
    end
  end
end

-- Returns whether a slot is reserved for `queue`, which has no idle worker. If the queue may start a new reservation,
-- records that reservation in `line` and returns true.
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

local function woken_key(ctx, kind)
  return ctx.prefix .. 'idle:woken ' .. kind
end

-- Records that an idle worker has been woken for a queue, if other queues may want the same slot.
function Reservations.note_woken(ctx, queue, waiter)
  if queue.is_contested or Controls.is_limited(ctx, queue.kind) then
    Expiring.add(ctx, woken_key(ctx, queue.kind), waiter .. ' ' .. queue.name, ctx.now + WOKEN_MS, WOKEN_MS)
  end
end

-- Returns the workers that were woken for a kind's queues less than WOKEN_MS ago, as a list for each queue's name.
local function read_woken(ctx, kind)
  local key = woken_key(ctx, kind)
  local members =
    call('ZRANGE', key, '+inf', '(' .. ctx.now_text, 'BYSCORE', 'REV', 'LIMIT', 0, Reservations.MAX_RIVALS)
  local woken = {}
  for _, member in ipairs(members) do
    local waiter, name = member:match('^(%S*) ?(.*)')
    woken[name] = woken[name] or {}
    table.insert(woken[name], waiter)
  end
  return woken
end

-- Whether a worker has just been woken for `queue`, and has not claimed since.
local function has_woken_worker(ctx, line, queue)
  line.woken = line.woken or {}
  line.woken[queue.kind] = line.woken[queue.kind] or read_woken(ctx, queue.kind)
  for _, waiter in ipairs(line.woken[queue.kind][queue.name] or {}) do
    if call('HGET', ctx.prefix .. 'waiter:' .. waiter, 'woken') == queue.name then
      return true
    end
  end
  return false
end

-- Returns the maximum number of slots to leave for a queue that is ahead in line. That is math.huge if the queue has an
-- idle worker, 1 if it has a reservation or a woken worker, and otherwise 0. A paused project always gets 0. Call this
-- for each queue ahead, in order, and then call `save`.
function Reservations.slots_to_keep(ctx, line, queue)
  if Controls.is_paused(ctx, 'project', queue.project) then
    return 0
  end
  if not line.all_busy and Subscriptions.has_idle_worker(ctx, queue) then
    queue.wakeups = math.max(1, queue.wakeups)
    queue.is_contested = true
    return math.huge
  end
  return (has_reservation(ctx, line, queue) or has_woken_worker(ctx, line, queue)) and 1 or 0
end

-- Stores a new reservation that `slots_to_keep` has started, and deletes outdated ones. If no slot is left for the
-- caller, also sets a timer to check again, because the queue ahead may never take its slot. The timer is due in a
-- second, or when the reservation ends if that is sooner.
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

-- Deletes the record of a queue's reservation, whether active or expired, because the queue has just got a slot.
function Reservations.served(line, queue)
  call('HDEL', line.key, queue.name)
end

-- Returns how many of a kind's free slots a queue may take, after leaving slots for the projects ahead in line. If
-- those projects had to be checked one by one, also returns the `line` to pass to `save`. Writes nothing to Redis, so
-- that the read-only `explain` queries can call it.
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
  -- Check all the projects ahead at once. If none has an idle worker, `slots_to_keep` need not search each for one.
  line.all_busy = not Subscriptions.has_idle_worker(ctx, all_rivals)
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

-- Like `kind_slots`, but also stores any reservation or timer that results. `wanted` is 1 by default.
function Reservations.allowance(ctx, queue, wanted)
  local slots, line = Reservations.kind_slots(ctx, queue, wanted or 1)
  if line then
    Reservations.save(ctx, line, slots)
  end
  return slots
end

return Reservations
