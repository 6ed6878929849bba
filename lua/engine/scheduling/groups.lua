-- Limits how many jobs of a concurrency group run at once. A job is claimed only while its group uses fewer slots than
-- the job's `group_limit`. Each running job uses one slot. A group belongs to one project.
--
-- A group has its own queue for each kind. While the first job of that queue may run, the kind's ready queue holds a
-- placeholder with the job's score: the marker `@<group>`. The marker is removed once the group is found to be full, so
-- 10,000 jobs that wait in a full group cost later claims nothing.
--
-- A free slot goes to the group's next job by priority and then age, whatever its kind. Say an `email` job is ahead of
-- 60 `sync` jobs. While the only free slot is kept for the email (see reservations.lua), `sync` gets no marker.
--
-- Redis keys:
--   grouped:<project>:<kind>:<group>   waiting job IDs, scored as in the ready queue
--   group_leases:<project>:<group>     the jobs that hold the group's slots
--   group_slots:<project>              maps those jobs to their groups, to free the slot of a job whose hash is lost
--   group_kinds:<project>:<group>      the kinds that have waiting jobs, by their first job's score
--   group_stopping:<project>:<group>   `<job ID> <fence>` of cancelled jobs that still use a slot, by lease expiry
--   group_delays                       the delayed groups, as `<project>:<group>`, scored by when the delay ends
--   unblocking                         the groups that `unblock` has not finished, each with a cursor to continue from
local ClaimSpec = require('engine.scheduling.claim_spec')
local Codec = require('lib.codec')
local Counters = require('engine.store.counters')
local Expiring = require('lib.expiring')
local Limits = require('limits')
local Queues = require('engine.store.queues')
local RateLimits = require('engine.scheduling.rate_limits')
local RateWaits = require('engine.scheduling.rate_waits')
local Reservations = require('engine.scheduling.reservations')
local SlotTimers = require('engine.scheduling.slot_timers')

local call = redis.call
local escape = Codec.escape
local KINDS_PER_STEP = 16
local DELAYS_PER_STEP = 16
local MAX_MARKERS_SKIPPED = 100
local DAY_MS = 86400000
local Groups = { MARKER = Queues.MARKER }

function Groups.key(ctx, index, project, group)
  return ctx.prefix .. index .. ':' .. escape(project) .. ':' .. group
end

function Groups.line(ctx, project, group)
  return Reservations.line(ctx, 'group', escape(project) .. ':' .. group)
end

function Groups.slots_key(ctx, project)
  return ctx.prefix .. 'group_slots:' .. project
end

function Groups.queue_key(ctx, queue, group)
  return Groups.key(ctx, 'grouped', queue.project, escape(queue.kind) .. ':' .. group)
end

-- Keeps all jobs of a group from being claimed before `ends_at`. Never shortens a delay that the group already has.
function Groups.delay(ctx, project, group, ends_at)
  call('ZADD', ctx.prefix .. 'group_delays', 'GT', Codec.int(ends_at), escape(project) .. ':' .. group)
  ctx.check_timer_wakeups = true
  if ends_at < ctx.next_due then
    SlotTimers.set_next_due(ctx, ends_at)
  end
end

-- Returns when a group's delay ends, if it has one. That can be in the past until `end_delays` has run.
function Groups.delayed_until(ctx, project, group)
  return tonumber(call('ZSCORE', ctx.prefix .. 'group_delays', escape(project) .. ':' .. group))
end

-- Returns the number of a group's slots in use, and how many of them belong to cancelled jobs. For a delayed group,
-- returns infinity and 0, so that the group counts as full.
function Groups.used_slots(ctx, project, group)
  if Groups.delayed_until(ctx, project, group) then
    return math.huge, 0
  end
  local stopping = call('ZCOUNT', Groups.key(ctx, 'group_stopping', project, group), '(' .. ctx.now_text, '+inf')
  return call('SCARD', Groups.key(ctx, 'group_leases', project, group)) + stopping, stopping
end

-- Returns the job at a rank of a group's queue, its score and its limit.
function Groups.peek(ctx, queue_key, rank)
  local job_id, score = unpack(call('ZRANGE', queue_key, Codec.TEXT[rank], Codec.TEXT[rank], 'WITHSCORES'))
  if not job_id then
    return nil
  end
  return job_id, score, tonumber(redis.pcall('HGET', ctx.prefix .. 'job:' .. job_id, 'group_limit')) or 1
end

-- Returns the first waiting job, its score, and whether the group has a free slot for it, ignoring reservations.
function Groups.head(ctx, queue, group)
  local job_id, score, limit = Groups.peek(ctx, Groups.queue_key(ctx, queue, group), 0)
  return job_id, score, job_id and Groups.used_slots(ctx, queue.project, group) < limit
end

-- Returns how many slots to keep for the rival's jobs that are ahead of `score`. `rival` is the queue of another kind
-- that has jobs waiting in the same group.
local function slots_for_rival(ctx, line, rival, group, used, score)
  local key = Groups.queue_key(ctx, rival, group)
  local job_id, _, limit = Groups.peek(ctx, key, 0)
  if not job_id or used >= limit or Reservations.kind_slots(ctx, rival, 1) <= 0 then
    return 0
  end
  local allowance = RateLimits.customer_allowance(ctx, rival, group)
  if allowance <= 0 then
    return 0
  end
  -- If the current claim can take the rival's kind too, keep a slot for each of the rival's jobs that are ahead. This
  -- needs no reservation, because the claim itself takes those jobs first.
  local slots = math.huge
  if not (ctx.spec and ClaimSpec.has_room(ctx.spec, rival.kind)) then
    slots = Reservations.slots_to_keep(ctx, line, rival)
  end
  return math.min(allowance, slots > 1 and call('ZCOUNT', key, '-inf', '(' .. score) or slots)
end

-- Returns how many of a group's slots are left for a job with this score and limit. Subtracts the slots in use, and the
-- slots kept for jobs of other kinds that are ahead of this job. Writes nothing to Redis. Unless the group is full,
-- also returns `line`, the reservation state for `Reservations.save` to store.
function Groups.slots_left(ctx, queue, group, used, score, limit)
  local free = limit - used
  if free <= 0 then
    return free
  end
  local key = Groups.key(ctx, 'group_kinds', queue.project, group)
  local line = Groups.line(ctx, queue.project, group)
  for _, kind in ipairs(call('ZRANGE', key, '-inf', '(' .. score, 'BYSCORE', 'LIMIT', 0, Reservations.MAX_RIVALS)) do
    if kind ~= queue.kind then
      free = free - slots_for_rival(ctx, line, Queues.get(ctx, queue.project, kind), group, used, score)
    end
    if free <= 0 then
      break
    end
  end
  return free, line
end

-- Whether jobs of more than one kind wait in a group. If not, no slot has to be kept for another kind.
function Groups.has_rivals(ctx, project, group)
  return call('ZCARD', Groups.key(ctx, 'group_kinds', project, group)) > 1
end

-- Whether the group has a slot for a job with this score and limit. Also stores any reservation or timer that results.
function Groups.has_slot(ctx, queue, group, used, score, limit)
  local slots, line = Groups.slots_left(ctx, queue, group, used, score, limit)
  if line then
    Reservations.save(ctx, line, slots)
  end
  return slots > 0
end

-- A job that is cancelled while it runs can keep its slot until its lease ends. No script runs at that moment, so this
-- sets a timer to check the group again.
local function set_timer_for_stopping(ctx, project, group)
  local key = Groups.key(ctx, 'group_stopping', project, group)
  local ends_at = call('ZRANGE', key, '(' .. ctx.now_text, '+inf', 'BYSCORE', 'LIMIT', 0, 1, 'WITHSCORES')[2]
  SlotTimers.add(ctx, 'group', escape(project) .. ':' .. group, tonumber(ends_at))
end

-- Records that a job has had to wait for its group, in the field `group_waits_until` of the profile's hash. For the
-- next one to two days, job_claim then registers its callers as live workers, so that slots can be reserved for them. A
-- claim cannot detect waiting jobs by itself, because a full group has no marker in the ready queue.
local function note_waiting_job(ctx)
  if (ctx.group_waits_until or 0) > ctx.now + DAY_MS then
    return
  end
  ctx.group_waits_until = ctx.now + 2 * DAY_MS
  call('HSET', ctx.profile_key, 'group_waits_until', Codec.int(ctx.group_waits_until))
end

-- Stores the score of the group's first waiting job of this kind in `group_kinds`. Returns that score if the group has
-- a slot for the job, and has not used up its rate.
local function update_head(ctx, queue, group)
  local kinds = Groups.key(ctx, 'group_kinds', queue.project, group)
  local job_id, score, limit = Groups.peek(ctx, Groups.queue_key(ctx, queue, group), 0)
  if not job_id then
    call('ZREM', kinds, queue.kind)
    return nil
  end
  call('ZADD', kinds, score, queue.kind)
  if ctx.controls and RateWaits.hold_group(ctx, queue, group) then
    return nil
  end
  local used, stopping = Groups.used_slots(ctx, queue.project, group)
  if Groups.has_slot(ctx, queue, group, used, score, limit) then
    return score
  end
  note_waiting_job(ctx)
  if stopping > 0 then
    set_timer_for_stopping(ctx, queue.project, group)
  end
end

-- Updates the group's marker, the entry that stands for the group in the ready queue. The marker gets the score of the
-- group's first waiting job of this kind. It is removed if there is no such job, or the group has no slot for that job.
function Groups.update_marker(ctx, queue, group)
  local score = update_head(ctx, queue, group)
  if ctx.controls then
    RateWaits.list_marker(ctx, queue, Groups.MARKER .. group, score)
  end
  if score then
    Counters.add(ctx, queue, 'markers', call('ZADD', Queues.key(ctx, 'ready', queue), score, Groups.MARKER .. group))
    Queues.activate(ctx, queue, score)
    queue.wakeups = queue.wakeups + 1
  elseif Queues.remove(ctx, queue, Groups.MARKER .. group) then
    Counters.add(ctx, queue, 'markers', -1)
    queue.wakeups = math.max(0, queue.wakeups - 1)
  end
end

-- Returns the score of the first ungrouped job in one priority's range of scores, which begins at `start`. Returns the
-- end of that range if there is no such job among its first MAX_MARKERS_SKIPPED entries.
local function ungrouped_front(ctx, queue, start)
  local key = Queues.key(ctx, 'ready', queue)
  local stop = Codec.int(start + Queues.PRIORITY_STEP)
  for _, entry in ipairs(call('ZRANGE', key, Codec.int(start), stop, 'BYSCORE', 'LIMIT', 0, MAX_MARKERS_SKIPPED)) do
    if entry:sub(1, 1) ~= Groups.MARKER then
      return call('ZSCORE', key, entry)
    end
  end
  return stop
end

-- Returns the score for a claimed job that moves to a group: behind that group's older jobs, but ahead of the ungrouped
-- backlog. This approximates its old score, which is not stored because that would make every job more expensive.
function Groups.score_after_move(ctx, queue, group, priority)
  local start = -priority * Queues.PRIORITY_STEP
  queue.fronts = queue.fronts or {} -- cached for this call
  queue.fronts[priority] = queue.fronts[priority] or ungrouped_front(ctx, queue, start)
  local last = call(
    'ZRANGE',
    Groups.queue_key(ctx, queue, group),
    '(' .. queue.fronts[priority],
    Codec.int(start),
    'BYSCORE',
    'REV',
    'LIMIT',
    '0',
    '1',
    'WITHSCORES'
  )[2]
  return (tonumber(last) or start) + 1
end

-- Adds a waiting job.
function Groups.push(ctx, queue, group, job_id, score)
  local key = Groups.queue_key(ctx, queue, group)
  Counters.add(ctx, queue, 'grouped', call('ZADD', key, Codec.int(score), job_id))
  if call('ZRANK', key, job_id) > 0 then
    return
  end
  Queues.register(ctx, queue)
  Groups.update_marker(ctx, queue, group)
  -- Make sure that an idle worker polls when the group's next timer is due, such as the end of its delay. Idle workers
  -- ignore a group's timers while the group has no job for them, and this job may be the first.
  ctx.check_timer_wakeups = true
end

-- Removes waiting jobs from the group's queue. Updates the group's marker even if `job_ids` is empty.
function Groups.remove(ctx, queue, group, job_ids)
  local key = Groups.queue_key(ctx, queue, group)
  if job_ids[1] then
    Counters.add(ctx, queue, 'grouped', -call('ZREM', key, unpack(job_ids)))
  end
  Groups.update_marker(ctx, queue, group)
end

-- Records that these jobs use slots of the group. Even if the group is now full, the markers of its other kinds are not
-- removed. That is safe, because a claim checks for a free slot whenever it reaches a marker.
function Groups.take_slots(ctx, project, group, job_ids)
  local fields = {}
  for n, job_id in ipairs(job_ids) do
    fields[2 * n - 1] = job_id
    fields[2 * n] = group
  end
  call('SADD', Groups.key(ctx, 'group_leases', project, group), unpack(job_ids))
  call('HSET', Groups.slots_key(ctx, project), unpack(fields))
end

-- Returns the rank in the sorted set `group_kinds` at which `unblock` continues. `cursor` is `<score> <kind>` of the
-- last kind handled. If that kind has since been removed or got another score, returns the first rank at or after the
-- cursor's score, so that other kinds with the same score are not skipped.
local function rank_after(key, cursor)
  local score, kind = (cursor or ''):match('^(%-?%d+) (.*)')
  if not score then
    return 0
  end
  if tonumber(call('ZSCORE', key, kind)) == tonumber(score) then
    return call('ZRANK', key, kind) + 1
  end
  return call('ZCOUNT', key, '-inf', '(' .. score)
end

-- Updates the group's marker (its placeholder in a ready queue) for up to KINDS_PER_STEP kinds, ordered by the score of
-- each kind's first job. `continue_unblocking` handles the rest.
function Groups.unblock(ctx, project, group, cursor)
  local name = escape(project) .. ':' .. group
  local key = ctx.prefix .. 'group_kinds:' .. name
  local first = rank_after(key, cursor)
  local kinds = call('ZRANGE', key, first, first + KINDS_PER_STEP - 1, 'WITHSCORES')
  for n = 1, #kinds, 2 do
    Groups.update_marker(ctx, Queues.get(ctx, project, kinds[n]), group)
  end
  if #kinds < 2 * KINDS_PER_STEP then
    return
  end
  local last_kind = kinds[#kinds - 1]
  local last_score = kinds[#kinds]
  call('HSET', ctx.prefix .. 'unblocking', name, Codec.int(tonumber(last_score)) .. ' ' .. last_kind)
  SlotTimers.set_next_due(ctx, 0)
end

function Groups.free_slots(ctx, project, group, job_ids)
  call('HDEL', Groups.slots_key(ctx, project), unpack(job_ids))
  local freed = call('SREM', Groups.key(ctx, 'group_leases', project, group), unpack(job_ids)) > 0
  if freed then
    Groups.unblock(ctx, project, group)
  end
end

-- Keeps a slot in use for a job that is cancelled while it runs, until `end_stopping` or the end of its lease.
function Groups.begin_stopping(ctx, job)
  local key = Groups.key(ctx, 'group_stopping', job.project, job.group)
  Expiring.add(ctx, key, job.id .. ' ' .. job.fence, tonumber(job.lease_until), Limits.lease_max * 1000)
end

-- Frees the slot of a cancelled job whose handler has stopped. Returns whether it had one.
function Groups.end_stopping(ctx, job, fence)
  local key = Groups.key(ctx, 'group_stopping', job.project, job.group)
  if call('ZREM', key, job.id .. ' ' .. fence) == 0 then
    return false
  end
  Groups.unblock(ctx, job.project, job.group)
  return true
end

-- Whether cancelled jobs still use slots of a group. Always false while the group is delayed.
function Groups.has_stopping(ctx, project, group)
  local _, stopping = Groups.used_slots(ctx, project, group)
  return stopping > 0
end

-- Frees the slots of a group's cancelled jobs, whose handlers may still run.
function Groups.drop_stopping(ctx, project, group)
  call('DEL', Groups.key(ctx, 'group_stopping', project, group))
  Groups.unblock(ctx, project, group)
end

-- Ends a group's delay early.
function Groups.end_delay(ctx, project, group)
  call('ZREM', ctx.prefix .. 'group_delays', escape(project) .. ':' .. group)
  Groups.unblock(ctx, project, group)
end

-- Removes at most DELAYS_PER_STEP expired delays, and unblocks their groups. Returns the time at which the next delay
-- ends (infinity if there is none), or 0 if more expired delays may remain.
function Groups.end_delays(ctx)
  local key = ctx.prefix .. 'group_delays'
  for _ = 1, DELAYS_PER_STEP do
    local name, ends_at = unpack(call('ZRANGE', key, '0', '0', 'WITHSCORES'))
    if not name or tonumber(ends_at) > ctx.now then
      return tonumber(ends_at) or math.huge
    end
    local project, group = Codec.split(name)
    call('ZREM', key, name)
    Groups.unblock(ctx, project, group)
  end
  return 0
end

-- Does one step of the work that `unblock` left. Returns whether there may be more.
function Groups.continue_unblocking(ctx)
  local key = ctx.prefix .. 'unblocking'
  if call('EXISTS', key) == 0 then
    return false
  end
  local name, cursor = unpack(call('HRANDFIELD', key, '1', 'WITHVALUES'))
  local project, group = Codec.split(name)
  call('HDEL', key, name)
  Groups.unblock(ctx, project, group, cursor)
  return true
end

return Groups
