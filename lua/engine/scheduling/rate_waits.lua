-- Keeps a customer that has used up its rate (see rate_limits.lua) out of the way of other customers.
--
-- A group at its rate has no marker, like a full group (see groups.lua). This module handles the ready queue itself,
-- which is *held* while its project, or its jobs without a group, have used up their rate. A held queue leaves the
-- rotations, so 1,000 projects at their limit cost a claim nothing. A timer of slot_timers.lua brings it back.
--
-- With a rate per group, a held queue may also have the markers of groups that can run, behind any number of jobs that
-- cannot. It then stays in the rotations, and claims read a second list that has only its markers.
--
--   rate_markers:<project>:<kind>   that list of markers, scored as in the ready queue. It is only a cache, and
--                                   `search` adds the markers that it lacks, such as those older than the rate
--   turn:markers <project>:<kind>   that search's `cursor`, or after its end, when it may start again (`next_at`)
local Codec = require('lib.codec')
local Queues = require('engine.store.queues')
local RateLimits = require('engine.scheduling.rate_limits')
local SlotTimers = require('engine.scheduling.slot_timers')

local call = redis.call
local int = Codec.int
local SEARCH_PAGE = 1000
local SEARCH_INTERVAL_MS = 1000
local RECHECK_PAGE = 500
local TTL_MS = '3600000'
local RateWaits = {}

local function markers_key(ctx, queue)
  return Queues.key(ctx, 'rate_markers', queue)
end

local function search_key(ctx, queue)
  return ctx.prefix .. 'turn:markers ' .. queue.name
end

local function is_per_group(ctx, queue)
  local rate = RateLimits.per_customer(ctx, queue.kind)
  return rate and rate.per == 'group'
end

-- If a group has used up a rate per group, sets a timer to check the group again, and returns true.
function RateWaits.hold_group(ctx, queue, group)
  local at = is_per_group(ctx, queue) and RateLimits.customer_blocked_until(ctx, queue, group)
  if at then
    SlotTimers.add(ctx, 'group', Codec.escape(queue.project) .. ':' .. group, at)
  end
  return at and true
end

-- Copies a change of the ready queue to its list of markers. A falsy `score` removes the marker.
function RateWaits.list_marker(ctx, queue, marker, score)
  if not is_per_group(ctx, queue) then
    return
  end
  if not score then
    return call('ZREM', markers_key(ctx, queue), marker)
  end
  call('ZADD', markers_key(ctx, queue), score, marker)
  call('PEXPIRE', markers_key(ctx, queue), TTL_MS)
end

-- If the list lacks some of the queue's markers, returns when the search may go on, and the score at which it does.
local function pending_search(ctx, queue)
  local markers = tonumber(call('HGET', ctx.prefix .. 'counts:' .. queue.project, 'markers:' .. queue.kind)) or 0
  if markers <= call('ZCARD', markers_key(ctx, queue)) then
    return nil
  end
  local next_at, cursor = unpack(call('HMGET', search_key(ctx, queue), 'next_at', 'cursor'))
  return tonumber(next_at) or ctx.now, cursor or '+inf'
end

-- Searches a page of the ready queue for markers that the list lacks, from the back, where new entries are. Returns
-- whether it did. Passes are a second apart, so that a wrong count of markers cannot cause a busy loop.
function RateWaits.search(ctx, queue)
  if not is_per_group(ctx, queue) then
    return false
  end
  local next_at, cursor = pending_search(ctx, queue)
  if not next_at or next_at > ctx.now then
    return false
  end
  local ready = Queues.key(ctx, 'ready', queue)
  local page = call('ZRANGE', ready, cursor, '-inf', 'BYSCORE', 'REV', 'LIMIT', 0, SEARCH_PAGE, 'WITHSCORES')
  for n = 1, #page, 2 do
    if page[n]:sub(1, 1) == Queues.MARKER then
      RateWaits.list_marker(ctx, queue, page[n], page[n + 1])
    end
  end
  local key = search_key(ctx, queue)
  call('DEL', key)
  if not pending_search(ctx, queue) then
    return true
  end
  if #page == 2 * SEARCH_PAGE then
    call('HSET', key, 'cursor', '(' .. page[#page])
  else
    call('HSET', key, 'next_at', int(ctx.now + SEARCH_INTERVAL_MS))
  end
  call('PEXPIRE', key, TTL_MS)
  return true
end

-- Returns the first `count` markers that a claim may follow in a held queue, up to `max_score` if that is given.
function RateWaits.markers(ctx, queue, count, max_score)
  if not is_per_group(ctx, queue) then
    return {}
  end
  return call('ZRANGE', markers_key(ctx, queue), '-inf', max_score or '+inf', 'BYSCORE', 'LIMIT', 0, count)
end

-- Holds a queue if its rate is used up. Returns whether the queue has nothing to offer now, and has left the rotations.
function RateWaits.hold(ctx, queue)
  local at = RateLimits.customer_blocked_until(ctx, queue)
  if not at or call('EXISTS', Queues.key(ctx, 'ready', queue)) == 0 then
    return false
  end
  local search_at, first_marker
  if is_per_group(ctx, queue) then
    search_at = pending_search(ctx, queue)
    first_marker = Queues.first_score(markers_key(ctx, queue))
  end
  local is_searching = search_at and search_at <= ctx.now
  if search_at and not is_searching then
    at = math.min(at, search_at)
  end
  SlotTimers.add(ctx, 'queue', queue.name, at)
  if is_searching then
    return false
  end
  if first_marker then
    -- Let the queue compete with the project's other kinds by the first job that can run.
    call('ZADD', ctx.prefix .. 'kinds:' .. queue.project, 'XX', int(first_marker), queue.kind)
    return false
  end
  Queues.deactivate(ctx, queue)
  queue.wakeups = 0
  queue.unused_wakeup = false
  return true
end

function RateWaits.is_held(ctx, queue)
  return call('ZSCORE', ctx.prefix .. 'rechecks', 'queue ' .. queue.name) and true
end

-- Brings a queue back, and asks for a worker. That worker's claim wakes the next, if the rate allows more.
function RateWaits.resume(ctx, queue)
  call('ZREM', ctx.prefix .. 'rechecks', 'queue ' .. queue.name)
  local score = Queues.first_score(Queues.key(ctx, 'ready', queue))
  if score then
    Queues.activate(ctx, queue, int(score))
    queue.wakeups = queue.wakeups + 1
  end
end

-- Makes a page of the timers of held queues and of groups due now, because a rate has changed. `cursor` is '' at first.
-- Returns the next cursor, or '' when done. A timer that is early does no harm: the check that follows sets it again.
function RateWaits.recheck_all(ctx, cursor)
  local from = cursor == '' and '(' .. ctx.now_text or cursor
  local key = ctx.prefix .. 'rechecks'
  local timers = call('ZRANGE', key, from, '+inf', 'BYSCORE', 'LIMIT', 0, RECHECK_PAGE, 'WITHSCORES')
  for n = 1, #timers, 2 do
    call('ZADD', key, int(ctx.now - 1), timers[n])
  end
  if timers[1] and ctx.now < ctx.next_due then
    SlotTimers.set_next_due(ctx, ctx.now)
  end
  return timers[2 * RECHECK_PAGE] or ''
end

return RateWaits
