-- Promotes a job whose delay or lease has ended: moves it back to its queue, if it has attempts left. This runs
-- before every enqueue and claim, so no daemon is needed.
--
-- The sorted set `timers` gives each queue a score no later than its earliest timer. The profile's `next_due` is no
-- later than any of those scores. So checking for due timers normally needs only `ctx.next_due`, and no Redis command.
--
-- Promotion renames the job's `due_at` or `lease_until` to `ready_at`, so the job stays ready even if the clock steps
-- back. A job whose lease has expired keeps its state and owner until it is claimed again.
local Codec = require('lib.codec')
local Controls = require('engine.scheduling.controls')
local Dependencies = require('engine.store.dependencies')
local Groups = require('engine.scheduling.groups')
local Inbox = require('engine.store.inbox')
local Index = require('engine.lifecycle.index')
local Queues = require('engine.store.queues')
local RateLimits = require('engine.scheduling.rate_limits')
local RateWaits = require('engine.scheduling.rate_waits')
local Records = require('engine.store.records')
local SlotTimers = require('engine.scheduling.slot_timers')

local call = redis.call
local int = Codec.int
local MAX_PROMOTED = 100
local TIMER_INDEXES = { 'leases', 'last_leases', 'delayed', 'retrying' }
local IS_LEASE = { leases = true, last_leases = true }
local Timers = {}

-- Returns up to MAX_PROMOTED due timers, earliest first, and the queues that were checked.
local function find_due(ctx)
  local due = {}
  local queues = {}
  local names = call('ZRANGE', ctx.prefix .. 'timers', '-inf', ctx.now_text, 'BYSCORE', 'LIMIT', 0, MAX_PROMOTED)
  for _, name in ipairs(names) do
    local queue = Queues.get(ctx, Codec.split(name))
    -- Remove a malformed queue name, which would otherwise stay due forever.
    if queue.name ~= name then
      call('ZREM', ctx.prefix .. 'timers', name)
    end
    queues[#queues + 1] = queue
    for _, index in ipairs(TIMER_INDEXES) do
      local key = Queues.key(ctx, index, queue)
      local count = MAX_PROMOTED - #due
      local entries = call('ZRANGE', key, '-inf', ctx.now_text, 'BYSCORE', 'LIMIT', 0, count, 'WITHSCORES')
      for n = 1, #entries, 2 do
        due[#due + 1] = { job_id = entries[n], at = tonumber(entries[n + 1]), index = index, queue = queue }
      end
    end
    if #due == MAX_PROMOTED then
      break
    end
  end
  table.sort(due, function(a, b)
    return a.at < b.at or a.at == b.at and a.job_id < b.job_id
  end)
  return due, queues
end

-- Cleans up after a timer whose job is unreadable, or is not in the state that the timer expects. If the timer is for a
-- lease, frees the job's group slot, so that the job does not block its group. Lists an unreadable job as damaged.
local function discard(ctx, timer, job)
  local project = timer.queue.project
  local group = IS_LEASE[timer.index] and call('HGET', Groups.slots_key(ctx, project), timer.job_id)
  if group then
    Groups.free_slots(ctx, project, group, { timer.job_id })
  end
  if not job then
    Index.quarantine(ctx, timer.job_id)
  end
end

local function promote(ctx, timer)
  local queue = timer.queue
  local job = Records.read(ctx, timer.job_id)
  local key = Queues.key(ctx, timer.index, queue)
  local is_lease = IS_LEASE[timer.index]
  call('ZREM', key, timer.job_id)
  -- Check the timer against the job's hash before acting on it, so that a wrong index entry cannot end a live lease.
  if not job or job.state ~= (is_lease and 'claimed' or 'queued') then
    return discard(ctx, timer, job)
  end
  if Records.has_live_lease(ctx, job) then
    return call('ZADD', key, job.lease_until, job.id)
  end

  call('HSET', job.key, 'ready_at', int(timer.at))
  call('HDEL', job.key, 'due_at', 'retrying', 'lease_until')
  if job.waiting_since then
    Inbox.remove(ctx, job)
  end
  job.lease_until = int(timer.at)
  if is_lease then
    Index.remove(ctx, queue, job)
  end
  if timer.index == 'leases' then
    call('ZADD', Queues.key(ctx, 'expired', queue), job.lease_until, job.id)
  end
  Index.add(ctx, queue, job)
end

-- Sets a queue's score in the sorted set `timers` to the time of its earliest timer. If that time is past, the queue
-- goes just behind the other due queues, so that one queue with many due jobs does not hold up the others. Always using
-- `now` as that score would hide the queue's due jobs if the clock stepped back.
local function reschedule(ctx, queue)
  local key = ctx.prefix .. 'timers'
  local at = math.huge
  for _, index in ipairs(TIMER_INDEXES) do
    at = math.min(at, Queues.first_score(Queues.key(ctx, index, queue)) or at)
  end
  if at == math.huge then
    return call('ZREM', key, queue.name)
  end
  if at < ctx.now then
    local last_due = call('ZRANGE', key, ctx.now_text, '-inf', 'BYSCORE', 'REV', 'LIMIT', 0, 1, 'WITHSCORES')[2]
    at = math.min(ctx.now, math.max(at, (tonumber(last_due) or 0) + 1))
  end
  call('ZADD', key, at, queue.name)
end

-- Handles the due timers of groups, kinds and queues that may now have a free slot (see slot_timers.lua). A kind's idle
-- workers are woken only at the end of the call (see index.lua), because the caller may take the slots itself.
local function run_slot_timers(ctx)
  ctx.kinds_to_wake = {}
  for _, slot_timer in ipairs(SlotTimers.pop_due(ctx)) do
    if slot_timer.target == 'kind' then
      table.insert(ctx.kinds_to_wake, slot_timer.name)
    elseif slot_timer.target == 'queue' then
      RateWaits.resume(ctx, Queues.get(ctx, Codec.split(slot_timer.name)))
    else
      Groups.unblock(ctx, Codec.split(slot_timer.name))
    end
  end
end

-- Returns whether work may be left: due timers to promote, groups or dependent jobs to unblock, or jobs to fail because
-- their `ttl_seconds` have ended.
function Timers.pending(ctx)
  return ctx.next_due <= ctx.now or ctx.next_deadline <= ctx.now
end

-- Queues up to MAX_PROMOTED jobs whose delay or lease has ended. Returns how many timers it handled. Does nothing and
-- returns nil if `ctx.next_due` is in the future, or if promotion has already run in this script call.
function Timers.promote(ctx)
  if ctx.next_due > ctx.now or ctx.promoted then
    return
  end
  ctx.promoted = true
  Index.flush(ctx)
  local due, queues = find_due(ctx)
  for _, timer in ipairs(due) do
    promote(ctx, timer)
    -- If several queues are due, flush after each job, so that their projects join the round-robin rotation in the
    -- order in which their jobs became due.
    if queues[2] then
      Index.flush_queue(ctx, timer.queue)
    end
  end
  Index.flush(ctx)
  local next_delay_end = Groups.end_delays(ctx)
  run_slot_timers(ctx)
  local unfinished = Groups.continue_unblocking(ctx) or Dependencies.pending(ctx)
  for _, queue in ipairs(queues) do
    reschedule(ctx, queue)
    Controls.recount(ctx, queue)
  end
  local next_timer = unfinished and 0 or Queues.first_score(ctx.prefix .. 'timers') or math.huge
  local next_slot_timer = Queues.first_score(ctx.prefix .. 'rechecks') or math.huge
  SlotTimers.set_next_due(ctx, math.min(next_delay_end, next_timer, next_slot_timer))
  for kind in pairs(RateLimits.by_kind(ctx)) do
    Index.watch_rate(ctx, kind, math.huge)
  end
  return #due
end

return Timers
