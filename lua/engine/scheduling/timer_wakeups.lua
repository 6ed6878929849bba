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
local DEADLINE_POLL_MS = 500 -- the least wait, because a deadline may pass in every millisecond
local PAGE_SIZE = 16
local TimerWakeups = {}

local function is_awaited(ctx, queue)
  local is_kind_paused = Controls.limit(ctx, queue.kind) == 0
  if is_kind_paused or Controls.is_paused(ctx, 'project', queue.project) then
    return false
  end
  return Subscriptions.has_idle_worker(ctx, queue)
end

-- A timer belongs to a queue, a kind or a group. The `awaited_*` functions take the name of that owner. They return a
-- queue of the owner for which a worker is idle, or a false value if no worker would take the timer's job.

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
  return awaited_in_group(ctx, name)
end

local INDEXES = {
  { name = 'timers', find = awaited_queue },
  { name = 'group_delays', find = awaited_in_group },
  { name = 'rechecks', find = awaited_in_slot_timer },
}

-- Returns the time of an index's first awaited timer before `horizon`, and its queue.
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
  -- One of the timers beyond the page may be awaited. Polling for each page of them would be a busy loop.
  return math.max(tonumber(timers[#timers]), ctx.now + UNCHECKED_POLL_MS)
end

-- Returns the time of the first awaited timer, or else `horizon`, and the timer's queue if that is known.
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

-- Returns the time at which another idle worker has to poll, if one has to, and the queue that it should wait for, if
-- any.
function TimerWakeups.unassigned(ctx)
  local key = ctx.prefix .. 'sleepers'
  local horizon = ctx.now + Limits.wait_poll
  -- An overdue job may release a dependent of any kind when it fails, so any idle worker polls for it.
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

-- Returns when a newly idle worker polls next. `list` is the key of its list in subscriptions.lua, if it is in one.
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

-- Returns an idle worker that would otherwise poll later than `at`, and that waits for the queue if there is one.
function TimerWakeups.choose_worker(ctx, at, queue)
  local sleepers = ctx.prefix .. 'sleepers'
  if not queue then
    return call('ZRANGE', sleepers, '+inf', '(' .. int(at), 'BYSCORE', 'REV', 'LIMIT', '0', '1')[1]
  end
  for list in Subscriptions.idle_lists(ctx, queue) do
    for _, member in ipairs(call('ZRANGE', list, '0', '2', 'REV')) do -- at most two of them poll earlier
      local waiter = member:match('^%S*')
      if (tonumber(call('ZSCORE', sleepers, waiter)) or 0) > at then
        return waiter
      end
    end
  end
end

return TimerWakeups
