-- Idle workers. Each blocks on a list of its own, and a script that makes a job claimable wakes one that can take it.
--
-- A claim that leaves its caller with free slots registers it as a waiter, in one of the lists of subscriptions.lua.
--
--   waiter:<waiter>   `client_id`, `holder`, `subscription`, `full_kinds`, and `woken`, the queue it was woken for
--   sleepers          waiters by the time of their next poll
--   wake:<waiter>     notifications: 'work', or 'poll', which asks for a claim that renews the registration
--
-- The profile's `idle_until` is when the last registration expires. Without it, no script looks for waiters.
-- A missed wake-up delays a job until the next poll at most; see polls.lua.
local Codec = require('lib.codec')
local Controls = require('engine.scheduling.controls')
local Expiring = require('lib.expiring')
local Limits = require('limits')
local Polls = require('engine.scheduling.polls')
local Queues = require('engine.store.queues')
local Subscriptions = require('engine.scheduling.subscriptions')
local Turns = require('engine.scheduling.turns')

local call = redis.call
local int = Codec.int
local TEXT = Codec.TEXT
local TTL_MS = Limits.wait_poll + 2000
local PAGE_SIZE = 16
local MAX_SCANNED = 1000
local MAX_WOKEN = 100
local MAX_QUEUES = 100
local Waiters = {}

function Waiters.notify(ctx, waiter, notification)
  local key = ctx.prefix .. 'wake:' .. waiter
  call('RPUSH', key, notification)
  call('PEXPIRE', key, TEXT[TTL_MS])
end

-- Returns a waiter's record, if it has one.
function Waiters.read(ctx, waiter)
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

-- Removes a waiter from the indexes, so that nothing else wakes it.
local function unlist(ctx, record)
  call('ZREM', ctx.prefix .. 'sleepers', record.id)
  ctx.check_timer_polls = true
  if not record.subscription then
    return
  end
  local list = Subscriptions.list_key(ctx, record.subscription, record.full_kinds)
  call('ZREM', list, record.id .. ' ' .. record.client_id)
  if call('EXISTS', list) == 0 then
    call('ZREM', ctx.prefix .. 'idle:' .. record.subscription, record.full_kinds)
  end
end

-- Unregisters a waiter.
-- If it was woken for a queue that it does not claim from in this call, index.lua wakes another in its place.
function Waiters.remove(ctx, record)
  if record.woken then
    Queues.get(ctx, Codec.split(record.woken)).unused_wakeup = true
  else
    unlist(ctx, record)
  end
  call('DEL', record.key)
end

-- Registers the caller as a waiter for what is left of its demand. Returns the milliseconds until its next poll.
-- A drained caller has no `subscription`, and is woken only by `request_polls`.
function Waiters.register(ctx, demand, subscription)
  local key = ctx.prefix .. 'waiter:' .. demand.waiter
  local expires_at = ctx.now + TTL_MS
  call('HSET', key, 'client_id', ctx.actor, 'holder', ctx.holder)
  call('PEXPIRE', key, TEXT[TTL_MS])
  local list
  if subscription then
    local full_kinds = Subscriptions.full_kinds(demand)
    list = Subscriptions.list_key(ctx, subscription, full_kinds)
    call('HSET', key, 'subscription', subscription, 'full_kinds', full_kinds)
    Expiring.add(ctx, list, demand.waiter .. ' ' .. ctx.actor, expires_at, TTL_MS)
    Expiring.add(ctx, ctx.prefix .. 'idle:' .. subscription, full_kinds, expires_at, TTL_MS)
  end
  local poll_at = Polls.next_for(ctx, list)
  Expiring.add(ctx, ctx.prefix .. 'sleepers', demand.waiter, poll_at, TTL_MS)
  call('HSET', ctx.profile_key, 'idle_until', int(expires_at))
  ctx.has_waiters = true
  return poll_at - ctx.now
end

-- Makes sure that two waiters poll for the next timer.
function Waiters.assign_timer_polls(ctx)
  for _ = 1, 2 do
    local at, queue = Polls.unassigned(ctx)
    local waiter = at and Polls.choose_waiter(ctx, at, queue)
    if not waiter then
      return
    end
    call('ZADD', ctx.prefix .. 'sleepers', int(at), waiter)
    Waiters.notify(ctx, waiter, 'poll')
  end
end

-- The waiter's rights may have changed since it registered.
local function may_claim(ctx, client_id, project)
  local state, star, grant =
    unpack(redis.pcall('HMGET', ctx.prefix .. 'principal:' .. client_id, 'state', 'grant:*', 'grant:' .. project))
  return state == 'live' and (star or grant) and not Controls.is_drained(ctx, 'principal', client_id) or false
end

-- Returns false if the registration has expired, or its holder was drained.
local function wake_one(ctx, waiter, queue)
  local record = Waiters.read(ctx, waiter)
  if not record or Controls.is_drained(ctx, 'holder', record.holder) then
    return false
  end
  unlist(ctx, record)
  call('HSET', record.key, 'woken', queue.name)
  Waiters.notify(ctx, waiter, 'work')
  return true
end

-- Prefers the waiters that registered last: they are the least likely to have died.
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
  if Controls.is_drained(ctx, 'project', queue.project) then
    return 0
  end
  if Controls.capacity(ctx, queue.kind) <= 0 then
    ctx.check_timer_polls = true -- this may be the first job that waits for the kind's rate
    return 0
  end
  local woken = 0
  local allowance
  for list in Subscriptions.idle_lists(ctx, queue, is_suspect) do
    allowance = allowance or math.min(count, Turns.allowance(ctx, queue, count))
    woken = woken + wake_from(ctx, list, queue, allowance - woken)
    if woken >= allowance then
      break
    end
  end
  return woken
end

-- Wakes up to `count` waiters that can take a job from a queue, which may be a suspect. Returns how many it woke.
function Waiters.wake(ctx, queue, count, is_suspect)
  if count <= 0 or not ctx.has_waiters then
    return 0
  end
  ctx.wake_budget = ctx.wake_budget or { skips = MAX_SCANNED, wakeups = MAX_WOKEN }
  local woken = wake_idle(ctx, queue, math.min(count, ctx.wake_budget.wakeups), is_suspect)
  -- If the last waiter has left, spare later calls the search.
  if woken == 0 and call('EXISTS', ctx.prefix .. 'sleepers') == 0 then
    call('HDEL', ctx.profile_key, 'idle_until')
    ctx.has_waiters = false
  end
  return woken
end

-- Like `wake`, but for jobs that may have been claimed since they arrived.
function Waiters.wake_for_backlog(ctx, queue, count)
  return Waiters.wake(ctx, queue, math.min(count, call('ZCARD', Queues.key(ctx, 'ready', queue))))
end

-- Wakes waiters for the kinds that are next in a project.
function Waiters.wake_for_project(ctx, project)
  if not ctx.has_waiters then
    return
  end
  for _, kind in ipairs(call('ZRANGE', ctx.prefix .. 'kinds:' .. project, 0, MAX_QUEUES - 1)) do
    Waiters.wake_for_backlog(ctx, Queues.get(ctx, project, kind), math.huge)
  end
end

-- Returns whether a kind's only free slot is reserved for the first of its waiting projects, whose worker is busy.
local function is_reserved_for_first(ctx, kind, projects)
  if not projects[2] or Controls.capacity(ctx, kind) > 1 then
    return false
  end
  if Subscriptions.has_idle_worker(ctx, Queues.get(ctx, projects[1], kind)) then
    return false
  end
  return Turns.allowance(ctx, Queues.get(ctx, projects[2], kind)) <= 0
end

-- Wakes up to `count` waiters for the projects that are next in a kind's rotation.
function Waiters.wake_for_kind(ctx, kind, count)
  if not ctx.has_waiters then
    return
  end
  count = math.min(count, Controls.capacity(ctx, kind))
  if count <= 0 then
    return
  end
  local projects = call('ZRANGE', ctx.prefix .. 'rotation:' .. kind, 0, MAX_QUEUES - 1)
  if not projects[1] or not Subscriptions.has_idle_worker(ctx, Subscriptions.merge(ctx, kind, projects)) then
    return
  end
  if is_reserved_for_first(ctx, kind, projects) then
    return
  end
  for _, project in ipairs(projects) do
    count = count - Waiters.wake_for_backlog(ctx, Queues.get(ctx, project, kind), count)
    if count <= 0 then
      return
    end
  end
end

-- Asks the waiters whose `field` ('client_id' or 'holder') is `name` to poll now, longest sleepers first.
function Waiters.request_polls(ctx, field, name)
  if not ctx.has_waiters then
    return
  end
  local waiters = call('ZRANGE', ctx.prefix .. 'sleepers', 0, MAX_SCANNED - 1, 'REV')
  local remaining = MAX_WOKEN
  for _, waiter in ipairs(waiters) do
    if call('HGET', ctx.prefix .. 'waiter:' .. waiter, field) == name then
      Waiters.notify(ctx, waiter, 'poll')
      remaining = remaining - 1
      if remaining == 0 then
        return
      end
    end
  end
end

return Waiters
