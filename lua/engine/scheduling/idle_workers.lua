-- Idle workers, and how to wake them.
--
-- If a worker still has free slots after a claim, the claim registers it as idle (see subscriptions.lua). The worker
-- then blocks on its own Redis list, `wake:<waiter>`. A script that makes three jobs claimable wakes up to three
-- workers that can take them. A wake-up only tells the worker to claim, so a frozen worker gets no lease.
--
-- Redis keys, where `<waiter>` is the ID under which a worker waits:
--   waiter:<waiter>   `client_id`, `holder`, `subscription`, `full_kinds`, and `woken`, the queue it was woken for
--   sleepers          waiter IDs by the time of their next poll
--   wake:<waiter>     notifications: 'work', or 'poll', which asks for a claim that renews the registration
--
-- The profile's field `idle_until` is when the last registration expires. If it is unset, scripts skip all wake-ups.
-- A lost wake-up delays a job until the next poll, which is eight seconds away at most; see timer_wakeups.lua.
local Codec = require('lib.codec')
local Controls = require('engine.scheduling.controls')
local Expiring = require('lib.expiring')
local Limits = require('limits')
local Queues = require('engine.store.queues')
local Reservations = require('engine.scheduling.reservations')
local Subscriptions = require('engine.scheduling.subscriptions')
local TimerWakeups = require('engine.scheduling.timer_wakeups')

local call = redis.call
local int = Codec.int
local TEXT = Codec.TEXT
local TTL_MS = Limits.wait_poll + 2000
local PAGE_SIZE = 16
local MAX_SCANNED = 1000
local MAX_WOKEN = 100
local MAX_QUEUES = 100
local IdleWorkers = {}

function IdleWorkers.notify(ctx, waiter, notification)
  local key = ctx.prefix .. 'wake:' .. waiter
  call('RPUSH', key, notification)
  call('PEXPIRE', key, TEXT[TTL_MS])
end

-- Returns an idle worker's record, if it has one.
function IdleWorkers.read(ctx, waiter)
  local key = ctx.prefix .. 'waiter:' .. waiter
  local client_id, holder, subscription, full_kinds, woken =
    unpack(call('HMGET', key, 'client_id', 'holder', 'subscription', 'full_kinds', 'woken'))
  if not client_id then
    return nil
  end
  return {
    id = waiter,
    key = key,
    client_id = client_id,
    holder = holder,
    subscription = subscription,
    full_kinds = full_kinds,
    woken = woken,
  }
end

-- Removes an idle worker from the indexes, so that nothing else wakes it.
local function unlist(ctx, record)
  call('ZREM', ctx.prefix .. 'sleepers', record.id)
  ctx.check_timer_wakeups = true
  if not record.subscription then
    return
  end
  local list = Subscriptions.list_key(ctx, record.subscription, record.full_kinds)
  call('ZREM', list, record.id .. ' ' .. record.client_id)
  if call('EXISTS', list) == 0 then
    call('ZREM', ctx.prefix .. 'idle:' .. record.subscription, record.full_kinds)
  end
end

-- Unregisters an idle worker. If the worker was woken for a queue but takes no job from that queue in this call,
-- index.lua tries to wake another worker instead.
function IdleWorkers.remove(ctx, record)
  if record.woken then
    Queues.get(ctx, Codec.split(record.woken)).unused_wakeup = true
  else
    unlist(ctx, record)
  end
  call('DEL', record.key)
end

-- Registers the caller as an idle worker for the kinds in `spec` that still have free slots. Returns the milliseconds
-- until its next poll. A paused caller has no `subscription`, so it is not woken for jobs, but can be asked to poll.
function IdleWorkers.register(ctx, spec, subscription)
  local key = ctx.prefix .. 'waiter:' .. spec.waiter
  local expires_at = ctx.now + TTL_MS
  call('HSET', key, 'client_id', ctx.actor, 'holder', ctx.holder)
  call('PEXPIRE', key, TEXT[TTL_MS])
  local list
  if subscription then
    local full_kinds = Subscriptions.full_kinds(spec)
    list = Subscriptions.list_key(ctx, subscription, full_kinds)
    call('HSET', key, 'subscription', subscription, 'full_kinds', full_kinds)
    Expiring.add(ctx, list, spec.waiter .. ' ' .. ctx.actor, expires_at, TTL_MS)
    Expiring.add(ctx, ctx.prefix .. 'idle:' .. subscription, full_kinds, expires_at, TTL_MS)
  end
  local poll_at = TimerWakeups.next_for(ctx, list)
  Expiring.add(ctx, ctx.prefix .. 'sleepers', spec.waiter, poll_at, TTL_MS)
  call('HSET', ctx.profile_key, 'idle_until', int(expires_at))
  ctx.has_idle_workers = true
  return poll_at - ctx.now
end

-- Assigns up to two idle workers to the next timer, such as the end of a job's delay. One polls when the timer is due.
-- The other polls a second later, in case the first has died (see timer_wakeups.lua).
function IdleWorkers.assign_timer_wakeups(ctx)
  for _ = 1, 2 do
    local at, queue = TimerWakeups.unassigned(ctx)
    local waiter = at and TimerWakeups.choose_worker(ctx, at, queue)
    if not waiter then
      return
    end
    call('ZADD', ctx.prefix .. 'sleepers', int(at), waiter)
    IdleWorkers.notify(ctx, waiter, 'poll')
  end
end

-- Whether an idle worker's principal may still claim from the project. Its rights may have changed since it registered.
local function may_claim(ctx, client_id, project)
  local state, has_wildcard, grant =
    unpack(redis.pcall('HMGET', ctx.prefix .. 'principal:' .. client_id, 'state', 'grant:*', 'grant:' .. project))
  return state == 'live' and (has_wildcard or grant) and not Controls.is_paused(ctx, 'principal', client_id) or false
end

-- Wakes one idle worker for `queue`, and returns true. Returns false instead if the worker's registration has expired,
-- or its process (the holder) is paused.
local function wake_one(ctx, waiter, queue)
  local record = IdleWorkers.read(ctx, waiter)
  if not record or Controls.is_paused(ctx, 'holder', record.holder) then
    return false
  end
  unlist(ctx, record)
  call('HSET', record.key, 'woken', queue.name)
  Reservations.note_woken(ctx, queue, waiter)
  IdleWorkers.notify(ctx, waiter, 'work')
  return true
end

-- Wakes up to `count` idle workers from the sorted set `list`, and returns how many it woke. Starts with the workers
-- that registered last, because they are the least likely to have died.
local function wake_from(ctx, list, queue, count)
  local budget = ctx.wake_budget
  local allowed = {}
  local woken = 0
  local skipped = 0
  while woken < count and budget.skips > 0 do
    local page = call('ZRANGE', list, '+inf', ctx.now_text, 'BYSCORE', 'REV', 'LIMIT', TEXT[skipped], TEXT[PAGE_SIZE])
    for _, member in ipairs(page) do
      local waiter, client_id = member:match('^(%S*) ?(.*)$')
      if allowed[client_id] == nil then
        allowed[client_id] = may_claim(ctx, client_id, queue.project)
      end
      if allowed[client_id] and wake_one(ctx, waiter, queue) then
        woken = woken + 1
        if woken == count then
          break
        end
      else
        skipped = skipped + 1
        budget.skips = budget.skips - 1
      end
    end
    if #page < PAGE_SIZE then
      break
    end
  end
  budget.wakeups = budget.wakeups - woken
  return woken
end

local function wake_idle(ctx, queue, count, is_suspect)
  if Controls.is_paused(ctx, 'project', queue.project) then
    return 0
  end
  if Controls.capacity(ctx, queue.kind) <= 0 then
    -- The kind is paused or at a limit, so wake nobody now. Set the flag that makes `assign_timer_wakeups` run later in
    -- this call. Under a rate limit, some worker must be told to poll when the next claim is allowed.
    ctx.check_timer_wakeups = true
    return 0
  end
  local woken = 0
  local allowance
  for list in Subscriptions.idle_lists(ctx, queue, is_suspect) do
    allowance = allowance or math.min(count, Reservations.allowance(ctx, queue, count))
    woken = woken + wake_from(ctx, list, queue, allowance - woken)
    if woken >= allowance then
      break
    end
  end
  return woken
end

-- Wakes up to `count` idle workers that can take a job from a queue, and returns how many it woke. `is_suspect` means
-- that the job is suspected of crashing workers. Workers that already run such a job are then skipped (see
-- suspects.lua).
function IdleWorkers.wake(ctx, queue, count, is_suspect)
  if count <= 0 or not ctx.has_idle_workers then
    return 0
  end
  ctx.wake_budget = ctx.wake_budget or { skips = MAX_SCANNED, wakeups = MAX_WOKEN }
  local woken = wake_idle(ctx, queue, math.min(count, ctx.wake_budget.wakeups), is_suspect)
  -- If no idle worker is left, clear `idle_until`, so that later calls do not search for idle workers.
  if woken == 0 and call('EXISTS', ctx.prefix .. 'sleepers') == 0 then
    call('HDEL', ctx.profile_key, 'idle_until')
    ctx.has_idle_workers = false
  end
  return woken
end

-- Like `wake`, but wakes at most one worker for each entry in the ready queue.
function IdleWorkers.wake_for_backlog(ctx, queue, count)
  return IdleWorkers.wake(ctx, queue, math.min(count, call('ZCARD', Queues.key(ctx, 'ready', queue))))
end

-- Wakes idle workers for a project's claimable jobs, in up to MAX_QUEUES of its queues, the most urgent first.
function IdleWorkers.wake_for_project(ctx, project)
  if not ctx.has_idle_workers then
    return
  end
  for _, kind in ipairs(call('ZRANGE', ctx.prefix .. 'kinds:' .. project, 0, MAX_QUEUES - 1)) do
    IdleWorkers.wake_for_backlog(ctx, Queues.get(ctx, project, kind), math.huge)
  end
end

local function any_has_idle_worker(ctx, kind, projects, first, last)
  return Subscriptions.has_idle_worker(ctx, Subscriptions.merge(ctx, kind, { unpack(projects, first, last) }))
end

-- Returns the index of the first project, at or after index `first`, that has an idle worker for `kind`, or nil. It
-- uses binary search, so finding the 70th of 100 projects takes about 9 checks.
local function find_idle_project(ctx, kind, projects, first)
  local last = #projects
  if first > last or not any_has_idle_worker(ctx, kind, projects, first, last) then
    return nil
  end
  if Subscriptions.has_idle_worker(ctx, Queues.get(ctx, projects[first], kind)) then
    return first -- the usual case
  end
  while first < last do
    local middle = math.floor((first + last) / 2)
    if any_has_idle_worker(ctx, kind, projects, first, middle) then
      last = middle
    else
      first = middle + 1
    end
  end
  return first
end

-- Wakes up to `count` idle workers for the projects that are next in a kind's rotation.
function IdleWorkers.wake_for_kind(ctx, kind, count)
  if not ctx.has_idle_workers then
    return
  end
  count = math.min(count, Controls.capacity(ctx, kind))
  if count <= 0 then
    return
  end
  local projects = call('ZRANGE', ctx.prefix .. 'rotation:' .. kind, 0, MAX_QUEUES - 1)
  local index = find_idle_project(ctx, kind, projects, 1)
  while index do
    local queue = Queues.get(ctx, projects[index], kind)
    local woken = IdleWorkers.wake_for_backlog(ctx, queue, count)
    count = count - woken
    if count <= 0 then
      return
    end
    if woken == 0 and Reservations.allowance(ctx, queue) <= 0 then
      -- Stop, because all the kind's free slots are kept for projects earlier in the rotation. The projects after
      -- this one could not get a slot either.
      return
    end
    index = find_idle_project(ctx, kind, projects, index + 1)
  end
end

-- Asks up to MAX_WOKEN idle workers whose `field` ('client_id' or 'holder') is `name` to poll now. Checks at most
-- MAX_SCANNED workers, starting with those whose next poll is furthest away.
function IdleWorkers.request_polls(ctx, field, name)
  if not ctx.has_idle_workers then
    return
  end
  local waiters = call('ZRANGE', ctx.prefix .. 'sleepers', 0, MAX_SCANNED - 1, 'REV')
  local remaining = MAX_WOKEN
  for _, waiter in ipairs(waiters) do
    if call('HGET', ctx.prefix .. 'waiter:' .. waiter, field) == name then
      IdleWorkers.notify(ctx, waiter, 'poll')
      remaining = remaining - 1
      if remaining == 0 then
        return
      end
    end
  end
end

return IdleWorkers
