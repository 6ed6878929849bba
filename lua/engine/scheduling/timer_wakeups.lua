-- Which idle workers poll for the next timer.
--
-- No script runs when a delay or a lease ends, so someone has to claim at that time. If a job is due in 3 seconds, one
-- idle worker that can take it polls after 3 seconds, and a second after 4, in case the first has died. All others wait
-- for their routine poll after 8 seconds, so one tenant's delays and rate limits do not keep other workers awake.
--
-- A timer is awaited if an idle worker could take the job that it frees. Other timers are left to routine polls.
local Codec = require('lib.codec')
local Controls = require('engine.scheduling.controls')
local Limits = require('limits')
local Queues = require('engine.store.queues')
local RateLimits = require('engine.scheduling.rate_limits')
local Reservations = require('engine.scheduling.reservations')
local Subscriptions = require('engine.scheduling.subscriptions')

local call = redis.call
local int = Codec.int
local BACKUP_DELAY_MS = 1000
local UNCHECKED_POLL_MS = 1000
-- The shortest wait before a poll for a job's deadline. Deadlines may be a millisecond apart, and polling for each
-- would be a busy loop.
local DEADLINE_POLL_MS = 500
local PAGE_SIZE = 16
local TimerWakeups = {}

local function is_awaited(ctx, queue)
  local is_kind_paused = Controls.limit(ctx, queue.kind) == 0
  if is_kind_paused or Controls.is_paused(ctx, 'project', queue.project) then
    return false
  end
  return Subscriptions.has_idle_worker(ctx, queue)
end

-- Each `awaited_*` function takes the name of the queue, kind or group that a timer belongs to. If an idle worker could
-- take jobs from there, the function returns the queue of those jobs. Otherwise it returns nil or false. For a kind, it
-- returns a pseudo-queue that combines the queues of several projects (see `Subscriptions.merge`).

local function awaited_queue(ctx, name)
  local queue = Queues.get(ctx, Codec.split(name))
  return is_awaited(ctx, queue) and queue
end

local function awaited_in_kind(ctx, kind)
  if Controls.limit(ctx, kind) == 0 then
    return false
  end
  local unpaused = {}
  for _, project in ipairs(call('ZRANGE', ctx.prefix .. 'rotation:' .. kind, 0, Reservations.MAX_RIVALS - 1)) do
    if not Controls.is_paused(ctx, 'project', project) then
      unpaused[#unpaused + 1] = project
    end
  end
  local all_projects = unpaused[1] and Subscriptions.merge(ctx, kind, unpaused)
  return all_projects and Subscriptions.has_idle_worker(ctx, all_projects) and all_projects
end

local function awaited_in_group(ctx, name)
  local project = Codec.split(name)
  for _, kind in ipairs(call('ZRANGE', ctx.prefix .. 'group_kinds:' .. name, 0, PAGE_SIZE - 1)) do
    local queue = Queues.get(ctx, project, kind)
    if is_awaited(ctx, queue) then
      return queue
    end
  end
end

local function awaited_in_slot_timer(ctx, member)
  local target, name = member:match('^(%S*) ?(.*)')
  if target == 'kind' then
    return awaited_in_kind(ctx, name)
  end
  if target == 'queue' then
    return awaited_queue(ctx, name)
  end
  return awaited_in_group(ctx, name)
end

local INDEXES = {
  { name = 'timers', find = awaited_queue },
  { name = 'group_delays', find = awaited_in_group },
  { name = 'rechecks', find = awaited_in_slot_timer },
}

-- Searches one sorted set for the first timer before `horizon` whose job an idle worker could take. Returns the timer's
-- time and queue, or infinity if there is no such timer. Reads only one page: if a full page has no match, returns a
-- time at which to check again.
local function first_in_index(ctx, index, horizon)
  local key = ctx.prefix .. index.name
  local timers = call('ZRANGE', key, '-inf', '(' .. int(horizon), 'BYSCORE', 'LIMIT', 0, PAGE_SIZE, 'WITHSCORES')
  for n = 1, #timers, 2 do
    local queue = index.find(ctx, timers[n])
    if queue then
      return tonumber(timers[n + 1]), queue
    end
  end
  if #timers < 2 * PAGE_SIZE then
    return math.huge
  end
  -- The page was full, so a timer that we have not read may matter to an idle worker. Poll when the page's last timer
  -- is due, but wait at least UNCHECKED_POLL_MS, so that many timers cannot cause a busy loop.
  return math.max(tonumber(timers[#timers]), ctx.now + UNCHECKED_POLL_MS)
end

-- Returns when to poll for the first timer whose job an idle worker could take. The time is capped at `horizon`. Also
-- returns the timer's queue, if that is known.
local function first_awaited(ctx, horizon)
  if ctx.next_due == 0 or ctx.next_due >= horizon then
    return math.min(ctx.next_due, horizon)
  end
  local due = horizon
  local due_queue
  for _, index in ipairs(INDEXES) do
    local at, queue = first_in_index(ctx, index, due)
    if at < due then
      due = at
      due_queue = queue
    end
  end
  for kind in pairs(RateLimits.by_kind(ctx)) do
    local at = RateLimits.blocked_until(ctx, kind)
    local queue = at and at < due and awaited_in_kind(ctx, kind)
    if queue then
      due = at
      due_queue = queue
    end
  end
  return due, due_queue
end

-- The next timer needs two polls by idle workers: one when it is due, and a backup BACKUP_DELAY_MS later. Returns the
-- time of the first of these polls that no worker covers yet. Returns nil if both are covered, or if routine polls come
-- soon enough. If a queue is returned too, the poll must go to a worker that can take that queue's jobs.
function TimerWakeups.unassigned(ctx)
  local key = ctx.prefix .. 'sleepers'
  local horizon = ctx.now + Limits.wait_poll
  -- The next job deadline needs a poll too, by any idle worker: failing the overdue job may unblock a dependent of any
  -- kind.
  local deadline = math.max(ctx.next_deadline, ctx.now + DEADLINE_POLL_MS)
  local due, queue = first_awaited(ctx, math.min(horizon, deadline))
  if due >= horizon then
    return nil
  end
  due = math.max(due, ctx.now)
  if call('ZCOUNT', key, ctx.now_text, int(due)) == 0 then
    return due, queue
  end
  if call('ZCOUNT', key, ctx.now_text, int(due + BACKUP_DELAY_MS)) < 2 then
    return due + BACKUP_DELAY_MS, queue
  end
end

-- Returns the time at which a newly idle worker should poll next. `list` is the Redis key of the list of idle workers
-- that this worker has joined, if any (see subscriptions.lua).
function TimerWakeups.next_for(ctx, list)
  local routine = ctx.now + Limits.wait_poll
  local at, queue = TimerWakeups.unassigned(ctx)
  if not at then
    return routine
  end
  if not queue then
    return math.min(at, routine)
  end
  for candidate in Subscriptions.idle_lists(ctx, queue) do
    if candidate == list then
      return math.min(at, routine)
    end
  end
  ctx.check_timer_wakeups = true
  return routine
end

-- Chooses an idle worker to poll at `at`, among the workers whose next poll is later than that. If `queue` is given,
-- the worker must be able to take that queue's jobs. Returns nil if no such worker is found.
function TimerWakeups.choose_worker(ctx, at, queue)
  local sleepers = ctx.prefix .. 'sleepers'
  if not queue then
    return call('ZRANGE', sleepers, '+inf', '(' .. int(at), 'BYSCORE', 'REV', 'LIMIT', '0', '1')[1]
  end
  for list in Subscriptions.idle_lists(ctx, queue) do
    -- Check only the list's three newest workers. We get here only if fewer than two workers are due to poll between
    -- now and `at`, so three are normally enough to find one that polls later.
    for _, member in ipairs(call('ZRANGE', list, '0', '2', 'REV')) do
      local waiter = member:match('^%S*')
      if (tonumber(call('ZSCORE', sleepers, waiter)) or 0) > at then
        return waiter
      end
    end
  end
end

return TimerWakeups
