-- Idle workers. Each blocks on a list of its own, and a script that makes a job claimable wakes one that may claim it.
--
--   waiter:<waiter>   `client_id`, `holder`, `kinds` (separated by tabs), and `woken`, the kind it was woken for
--   waiting:<kind>    `<waiter> <client ID>` by the time its registration expires; the kind '' means any
--   sleepers          waiters by the time of their next poll
--   wake:<waiter>     notifications: 'work', or 'timer', which only asks the client to poll again
--
-- The profile's `idle_until` is when the last registration expires. Without it, no script looks for waiters.
-- No script runs when a timer becomes due, so one waiter polls at that time, and a second a little later in case the
-- first has died. Any waiter will do, because its poll wakes the right ones.
-- A missed wake-up delays a job until the next poll at most.
local Codec = require('lib.codec')
local Controls = require('engine.controls')
local Limits = require('limits')
local Memo = require('lib.memo')
local Queues = require('engine.queues')
local call, int, TEXT = redis.call, Codec.int, Codec.TEXT
local BACKUP_DELAY_MS = 1000
local TTL_MS = Limits.wait_poll + 2000
local PAGE_SIZE, MAX_SCANNED, MAX_WOKEN, MAX_QUEUES = 16, 1000, 100, 16
local SPLIT = Memo.new(function(text)
  local kinds = {}
  for kind in (text .. '\t'):gmatch('(.-)\t') do kinds[#kinds + 1] = kind end
  return kinds
end)
local Waiters = {}

function Waiters.notify(ctx, waiter, notification)
  local key = ctx.prefix .. 'wake:' .. waiter
  call('RPUSH', key, notification)
  call('PEXPIRE', key, TEXT[TTL_MS])
end

-- Removes a waiter from the indexes, so that nothing else wakes it.
local function unlist(ctx, waiter, member, kinds)
  for _, kind in ipairs(SPLIT[kinds]) do call('ZREM', ctx.prefix .. 'waiting:' .. kind, member) end
  call('ZREM', ctx.prefix .. 'sleepers', waiter)
  ctx.check_timer_polls = true
end

-- Unregisters a waiter. Returns the kind that it was woken for, if any.
function Waiters.remove(ctx, waiter)
  local key = ctx.prefix .. 'waiter:' .. waiter
  local client_id, kinds, woken = unpack(call('HMGET', key, 'client_id', 'kinds', 'woken'))
  if client_id and kinds and not woken then unlist(ctx, waiter, waiter .. ' ' .. client_id, kinds) end
  call('DEL', key)
  return woken
end

-- Uses up a waiter's wake-up and returns its kind. A waiter that was not woken stays registered.
function Waiters.take_wakeup(ctx, waiter)
  local key = ctx.prefix .. 'waiter:' .. waiter
  local kind = call('HGET', key, 'woken')
  if kind then call('DEL', key) end
  return kind
end

-- Returns the time at which another waiter has to poll for the next timer, if one has to.
local function unassigned_poll(ctx)
  local due, key = math.max(ctx.next_due, ctx.now), ctx.prefix .. 'sleepers'
  if due >= ctx.now + Limits.wait_poll then return nil end
  if call('ZCOUNT', key, ctx.now_text, int(due)) == 0 then return due end
  if call('ZCOUNT', key, ctx.now_text, int(due + BACKUP_DELAY_MS)) < 2 then return due + BACKUP_DELAY_MS end
end

-- A new waiter also drops a few entries of waiters that have died.
local function add_entry(ctx, key, at, member, is_new)
  local dead = is_new and call('ZRANGE', key, '-inf', '(' .. ctx.now_text, 'BYSCORE', 'LIMIT', '0', TEXT[PAGE_SIZE])
  if dead and dead[1] then call('ZREM', key, unpack(dead)) end
  call('ZADD', key, int(at), member)
  call('PEXPIRE', key, TEXT[TTL_MS])
end

-- Registers the caller as a waiter, or extends its registration. Returns the milliseconds until its next poll.
function Waiters.register(ctx, waiter, kinds)
  local key, expires_at, kind_list = ctx.prefix .. 'waiter:' .. waiter, ctx.now + TTL_MS, table.concat(kinds, '\t')
  local client_id, stored_kinds, woken = unpack(call('HMGET', key, 'client_id', 'kinds', 'woken'))
  local is_new = woken or client_id ~= ctx.actor or stored_kinds ~= kind_list
  if is_new then
    if client_id or woken then Waiters.remove(ctx, waiter) end
    call('HSET', key, 'client_id', ctx.actor, 'holder', ctx.holder, 'kinds', kind_list)
  else
    call('ZREM', ctx.prefix .. 'sleepers', waiter)
    ctx.check_timer_polls = true
  end
  local poll_at = math.min(unassigned_poll(ctx) or math.huge, ctx.now + Limits.wait_poll)
  call('PEXPIRE', key, TEXT[TTL_MS])
  for _, kind in ipairs(kinds) do
    add_entry(ctx, ctx.prefix .. 'waiting:' .. kind, expires_at, waiter .. ' ' .. ctx.actor, is_new)
  end
  add_entry(ctx, ctx.prefix .. 'sleepers', poll_at, waiter, is_new)
  call('HSET', ctx.profile_key, 'idle_until', int(expires_at))
  return poll_at - ctx.now
end

-- Makes sure that two waiters poll for the next timer.
function Waiters.assign_timer_polls(ctx)
  local key = ctx.prefix .. 'sleepers'
  for _ = 1, 2 do
    local at = unassigned_poll(ctx)
    local waiter = at and call('ZRANGE', key, '+inf', '(' .. int(at), 'BYSCORE', 'REV', 'LIMIT', '0', '1')[1]
    if not waiter then return end
    call('ZADD', key, int(at), waiter)
    Waiters.notify(ctx, waiter, 'timer')
  end
end

local function may_claim(ctx, client_id, project)
  local state, star, grant =
    unpack(redis.pcall('HMGET', ctx.prefix .. 'principal:' .. client_id, 'state', 'grant:*', 'grant:' .. project))
  return state == 'live' and (star or grant) and not Controls.is_drained(ctx, 'principal', client_id) or false
end

local function holder_is_drained(ctx, waiter)
  local holder = ctx.controls and ctx.controls.drained and call('HGET', ctx.prefix .. 'waiter:' .. waiter, 'holder')
  return holder and Controls.is_drained(ctx, 'holder', holder)
end

-- Returns false if the registration has expired.
local function wake_one(ctx, waiter, member, kind)
  local key = ctx.prefix .. 'waiter:' .. waiter
  local kinds = call('HGET', key, 'kinds')
  if not kinds then return false end
  unlist(ctx, waiter, member, kinds)
  call('HSET', key, 'woken', kind)
  Waiters.notify(ctx, waiter, 'work')
  return true
end

-- Prefers the waiters that registered last: they are the least likely to have died.
local function wake_from(ctx, key, project, kind, count)
  local budget, allowed, woken, skipped = ctx.wake_budget, {}, 0, 0
  while woken < count and budget.scans > 0 and budget.wakeups > 0 do
    local page = call('ZRANGE', key, '+inf', ctx.now_text, 'BYSCORE', 'REV', 'LIMIT', TEXT[skipped], TEXT[PAGE_SIZE])
    budget.scans = budget.scans - #page - 1
    for _, member in ipairs(page) do
      local waiter, client_id = member:match('^(%S*) ?(.*)$')
      if allowed[client_id] == nil then allowed[client_id] = may_claim(ctx, client_id, project) end
      if allowed[client_id] and not holder_is_drained(ctx, waiter) and wake_one(ctx, waiter, member, kind) then
        woken, budget.wakeups = woken + 1, budget.wakeups - 1
        if woken == count then break end
      else
        skipped = skipped + 1
      end
    end
    if #page < PAGE_SIZE then break end
  end
  return woken
end

-- Wakes up to `count` waiters that may claim from a queue. Returns how many it woke.
function Waiters.wake(ctx, project, kind, count)
  if count <= 0 or not ctx.has_waiters or Controls.is_drained(ctx, 'project', project) then return 0 end
  ctx.wake_budget = ctx.wake_budget or { scans = MAX_SCANNED, wakeups = MAX_WOKEN }
  count = math.min(count, Controls.capacity(ctx, kind))
  local woken = wake_from(ctx, ctx.prefix .. 'waiting:' .. kind, project, kind, count)
  if woken < count then woken = woken + wake_from(ctx, ctx.prefix .. 'waiting:', project, kind, count - woken) end
  -- If the last waiter has left, spare later calls the search.
  if woken == 0 and call('EXISTS', ctx.prefix .. 'sleepers') == 0 then call('HDEL', ctx.profile_key, 'idle_until') end
  return woken
end

local function wake_for_backlog(ctx, project, kind, count)
  local backlog = call('ZCARD', Queues.key(ctx, 'ready', Queues.get(ctx, project, kind)))
  return Waiters.wake(ctx, project, kind, math.min(count, backlog))
end

-- Wakes waiters for the kinds that are next in a project.
function Waiters.wake_for_project(ctx, project)
  if not ctx.has_waiters then return end
  for _, kind in ipairs(call('ZRANGE', ctx.prefix .. 'kinds:' .. project, 0, MAX_QUEUES - 1)) do
    wake_for_backlog(ctx, project, kind, math.huge)
  end
end

-- Wakes up to `count` waiters for the projects that are next in a kind's rotation.
function Waiters.wake_for_kind(ctx, kind, count)
  if not ctx.has_waiters then return end
  for _, project in ipairs(call('ZRANGE', ctx.prefix .. 'rotation:' .. kind, 0, MAX_QUEUES - 1)) do
    count = count - wake_for_backlog(ctx, project, kind, count)
  end
end

-- Asks the waiters whose `field` ('client_id' or 'holder') is `name` to poll now, longest sleepers first.
function Waiters.request_polls(ctx, field, name)
  local waiters = call('ZRANGE', ctx.prefix .. 'sleepers', 0, MAX_SCANNED - 1, 'REV')
  local remaining = MAX_WOKEN
  for _, waiter in ipairs(waiters) do
    if call('HGET', ctx.prefix .. 'waiter:' .. waiter, field) == name then
      Waiters.notify(ctx, waiter, 'timer')
      remaining = remaining - 1
      if remaining == 0 then return end
    end
  end
end

return Waiters
