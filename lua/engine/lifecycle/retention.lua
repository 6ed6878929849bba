-- Applies the retention limits in bounded steps, so that no other process has to keep up with the writers.
--
-- A step is due for every hundredth event, for a worker's heartbeat, and for large jobs that are created or finish
-- (see finished.lua). script.lua runs the steps after the call's own writes.
--
-- If `maxmemory` is known, the default counts are minimums. With 256 MiB, 2,500 failed jobs stay in any case, and up to
-- 100,000 while Redis is at most 60% full.
--
-- The oldest jobs go first, except that failed jobs that never ran go before all other failed jobs. With `keep_failed`
-- at 10,000, a parent that fails 10,500 dependents stays, and the first 501 of those are deleted.
--
-- The profile's hash has, besides the settings and the totals of finished.lua:
--   <index>_pruned    the last event of the newest job deleted from `finished:<index>`; it tells `shampoo doctor` which
--                     jobs may be absent
--   pruned            how many steps have deleted jobs; a change outdates a recount by `shampoo doctor`
--   hold_until        until when `shampoo doctor` suspends deletion
--   retention_error   why the latest step failed, until one succeeds
local Codec = require('lib.codec')
local Counters = require('engine.store.counters')
local Dependencies = require('engine.store.dependencies')
local Events = require('lib.events')
local Finished = require('engine.store.finished')
local History = require('lib.history')
local IdleWorkers = require('engine.scheduling.idle_workers')
local Index = require('engine.lifecycle.index')
local Limits = require('limits')
local Logs = require('engine.store.logs')
local Memory = require('lib.memory')
local Metrics = require('engine.store.metrics')
local Queues = require('engine.store.queues')
local Records = require('engine.store.records')

local int = Codec.int
local NUMBER = Codec.NUMBER
local call = redis.call
local try_call = redis.pcall
local unpack = unpack
local min = math.min
local max = math.max
local JOBS_PER_STEP = 200
local MAX_JOBS_PER_CALL = 600
local MAX_FAILED_PER_CALL = 500 -- of those, so that completed jobs always get a turn
local EVENTS_BY_AGE = 1000 -- trimmed per call because of their age
local MAX_ERROR_BYTES = 300
local SETTINGS = {
  'keep_jobs',
  'keep_jobs_bytes',
  'keep_jobs_seconds',
  'keep_failed',
  'keep_failed_bytes',
  'keep_failed_seconds',
  'keep_history',
  'keep_history_seconds',
}
local FIELDS = {
  'hold_until',
  'retention_error',
  'completed_bytes',
  'completed_held_bytes',
  'failed_bytes',
  'failed_held_bytes',
  'completed_pruned',
  'failed_pruned',
  'never_ran_pruned',
  unpack(SETTINGS),
}
local SETTING_OF = { completed = 'keep_jobs', failed = 'keep_failed' }
-- The share of `maxmemory` above which only the minimum stays. Completed jobs give way before failed ones.
local ROOM = { keep_jobs = 0.5, keep_failed = 0.6 }
local Retention = {}

-- The indexes that share each state's limits, in the order in which they are emptied.
Retention.INDEXES = { completed = { 'completed' }, failed = { 'never_ran', 'failed' } }

-- Whether the jobs beyond a default minimum may stay. Failed jobs also do while a step's worth of completed ones can go
-- instead, and in the call of a retry, or a bulk retry would delete the jobs that it has yet to reach.
local function has_room(ctx, profile, name, margin)
  if Memory.read(ctx).maximum == 0 then
    return false
  end
  if not Memory.is_above(ctx, ROOM[name] + margin) then
    return true
  end
  if name ~= 'keep_failed' then
    return false
  end
  return ctx.is_retry or call('ZCARD', Finished.key(ctx, 'completed')) > profile.keep_jobs + JOBS_PER_STEP
end

-- Returns the profile's FIELDS by name. Settings are numbers, and infinite if they are turned off.
-- `margin` is added to the shares in ROOM.
function Retention.read(ctx, margin)
  local values = call('HMGET', ctx.profile_key, unpack(FIELDS))
  local profile = {}
  for n, name in ipairs(FIELDS) do
    profile[name] = values[n]
  end
  for _, name in ipairs(SETTINGS) do
    if profile[name] then
      profile[name] = NUMBER[profile[name]] or math.huge
    elseif ROOM[name] and has_room(ctx, profile, name, margin) then
      profile[name] = Limits.keep_with_room
    else
      profile[name] = Memory.default_limit(ctx, name)
    end
  end
  return profile
end

-- Returns by how many jobs and bytes a state exceeds its limits, and the time up to which its jobs are too old.
function Retention.excess(ctx, profile, state)
  local setting = SETTING_OF[state]
  local bytes = tonumber(profile[state .. '_bytes']) or 0
  bytes = bytes - (tonumber(profile[state .. '_held_bytes']) or 0)
  local stored = 0
  for _, index in ipairs(Retention.INDEXES[state]) do
    stored = stored + call('ZCARD', Finished.key(ctx, index))
  end
  return {
    stored = stored,
    jobs = stored - profile[setting],
    bytes = bytes - profile[setting .. '_bytes'],
    before = ctx.now - profile[setting .. '_seconds'] * 1000,
  }
end

-- Adds the oldest remaining job to the selection, to be deleted or held. Returns false if the limits allow it to stay.
local function select_job(ctx, selection, excess, job_id)
  local key = ctx.prefix .. 'job:' .. job_id
  local reply =
    try_call('HMGET', key, 'state', 'project', 'kind', 'bytes', 'changed_at', 'lane_id', 'has_dependents', 'log')
  local state, project, kind, bytes, changed_at, lane_id, has_dependents, log = unpack(Records.checked(reply))
  -- The hash must confirm the index, so a wrong entry is dropped and never deletes an unfinished job.
  if state ~= selection.state or not (project and kind) then
    return true
  end
  local is_too_old = (tonumber(changed_at) or 0) <= excess.before
  if excess.jobs <= 0 and excess.bytes <= 0 and not is_too_old then
    return false
  end
  bytes = NUMBER[bytes] or 0
  excess.bytes = excess.bytes - bytes
  local job = {
    id = job_id,
    project = project,
    kind = kind,
    bytes = bytes,
    lane_id = lane_id,
    is_parent = has_dependents,
    has_log = log,
  }
  if state == 'failed' then
    job.blocked_by = call('HGET', key, 'blocked_by')
  end
  local is_read = has_dependents and Finished.has_readers(ctx, job_id, state)
  table.insert(is_read and selection.to_hold or selection.to_delete, job)
  return true
end

-- Selects up to `budget` of an index's oldest jobs, without writing. The result's `count` says how many must leave the
-- index. They are subtracted from `excess`, the amount by which the limits are exceeded.
local function select_oldest(ctx, state, index, excess, budget)
  local selection = { state = state, count = 0, to_delete = {}, to_hold = {} }
  repeat
    -- The limit on the number of jobs says how many to read. The limits on size and age do not, so each read takes
    -- about twice as many as the last.
    local last = min(budget - 1, selection.count + max(excess.jobs, selection.count))
    for _, job_id in ipairs(call('ZRANGE', Finished.key(ctx, index), int(selection.count), int(last))) do
      if not select_job(ctx, selection, excess, job_id) then
        break
      end
      selection.count = selection.count + 1
      excess.jobs = excess.jobs - 1
    end
  until selection.count <= last or selection.count == budget
  return selection
end

local function unlink(ctx, jobs)
  local prefix = ctx.prefix
  local keys = {}
  for n, job in ipairs(jobs) do
    keys[4 * n - 3] = prefix .. 'job:' .. job.id
    keys[4 * n - 2] = prefix .. 'payload:' .. job.id
    keys[4 * n - 1] = prefix .. 'errors:' .. job.id
    keys[4 * n] = prefix .. 'result:' .. job.id
    if job.has_log then
      Logs.delete(ctx, job.project, job.id)
    end
  end
  call('UNLINK', unpack(keys))
end

local function unindex(ctx, job, state)
  local queue = Queues.get(ctx, job.project, job.kind)
  Counters.stored(queue, -1, job.bytes)
  Counters.finished(queue, -1, job.bytes, state)
  if job.lane_id then
    try_call('ZREM', ctx.prefix .. 'jobs_of:' .. job.lane_id, job.id)
  end
  if state ~= 'failed' then
    return
  end
  try_call('ZREM', Queues.key(ctx, 'failed', queue), job.id)
  if job.blocked_by then
    Dependencies.unlink(ctx, job)
  end
  if job.is_parent then
    call('DEL', Finished.readers_key(ctx, job.id))
    Dependencies.parent_ended(ctx, job.id, 'missing')
  end
end

-- The keys go first: if that is denied, the jobs stay as they are, in every index.
local function delete(ctx, profile, state, index, jobs)
  unlink(ctx, jobs)
  local job_ids = {}
  for n, job in ipairs(jobs) do
    job_ids[n] = job.id
    unindex(ctx, job, state)
  end
  try_call('ZREM', ctx.prefix .. 'jobs', unpack(job_ids))
  local field = index .. '_pruned'
  local last_event = tonumber(call('ZSCORE', Finished.key(ctx, index), job_ids[#job_ids]))
  if last_event > (tonumber(profile[field]) or 0) then
    call('HSET', ctx.profile_key, field, int(last_event))
  end
end

local function remove_selected(ctx, profile, index, selection)
  local key = Finished.key(ctx, index)
  if selection.to_delete[1] then
    delete(ctx, profile, selection.state, index, selection.to_delete)
  end
  for _, job in ipairs(selection.to_hold) do
    Finished.hold(ctx, job.id, selection.state, call('ZSCORE', key, job.id), job.bytes)
  end
  if selection.count > 0 then
    call('ZREMRANGEBYRANK', key, '0', int(selection.count - 1))
  end
end

-- Returns how many jobs of a state it looked at, and how many it deleted.
-- Each index gets the excess and the budget that the one before it leaves. The age limit applies to each by itself.
local function apply_limits(ctx, profile, state, budget)
  local excess = Retention.excess(ctx, profile, state)
  if excess.stored == 0 then
    return 0, 0
  end
  local seen = 0
  local deleted = 0
  for _, index in ipairs(Retention.INDEXES[state]) do
    local selection = select_oldest(ctx, state, index, excess, budget - seen)
    remove_selected(ctx, profile, index, selection)
    seen = seen + selection.count
    deleted = deleted + #selection.to_delete
    if seen == budget then
      break
    end
  end
  return seen, deleted
end

local function remove_queue(ctx, queue)
  local counts = ctx.prefix .. 'counts:' .. queue.project
  call('ZREM', ctx.prefix .. 'queues', queue.name)
  call('ZREM', ctx.prefix .. 'timers', queue.name)
  call('HDEL', counts, 'completed:' .. queue.kind, 'grouped:' .. queue.kind, 'markers:' .. queue.kind)
  if call('HGET', counts, 'jobs') == '0' then
    call('UNLINK', counts)
  end
end

-- Failed jobs get up to half of the budget, and completed jobs the rest, within the bounds of one call.
-- Returns how many jobs it deleted, and whether a state used up its budget.
local function delete_jobs(ctx, profile, budget)
  -- The call has already written its buffered changes. Forget its queues, so that they are not flushed again.
  ctx.queues = nil
  ctx.last_queue = nil
  ctx.check_timer_wakeups = nil
  local failed_budget = min(MAX_FAILED_PER_CALL, budget / 2)
  local failed_seen, failed_deleted = apply_limits(ctx, profile, 'failed', failed_budget)
  Index.flush(ctx)
  local completed_budget = min(MAX_JOBS_PER_CALL, budget) - failed_seen
  local completed_seen, completed_deleted = apply_limits(ctx, profile, 'completed', completed_budget)
  Index.flush(ctx)
  for _, queue in ipairs(ctx.queues or {}) do
    if Index.is_empty(ctx, queue) then
      remove_queue(ctx, queue)
    end
  end
  local deleted = failed_deleted + completed_deleted
  if deleted > 0 then
    try_call('HINCRBY', ctx.profile_key, 'pruned', '1')
  end
  if ctx.has_idle_workers and ctx.check_timer_wakeups then
    IdleWorkers.assign_timer_wakeups(ctx)
  end
  return deleted, failed_seen == failed_budget or completed_seen == completed_budget
end

-- Returns how many events it deleted. The newest always stays, because it holds the count.
local function trim_history(ctx, profile)
  local newest = tonumber(Events.newest(ctx))
  local length = call('XLEN', ctx.history_key)
  local oldest = newest - length + 1
  local kept_by_count = newest - min(length, max(1, profile.keep_history)) + 1
  local too_old = ctx.now - profile.keep_history_seconds * 1000
  local event = too_old > 0 and History.get(ctx, kept_by_count)
  local first_kept = kept_by_count
  if event and event.at <= too_old then
    first_kept = History.search(ctx, too_old + 1, kept_by_count, min(newest, kept_by_count + EVENTS_BY_AGE))
  end
  if first_kept <= oldest then
    return 0
  end
  -- `~` frees only whole nodes of the stream, up to 10,000 events. An event that is too old must go in any case.
  local is_exact = first_kept > kept_by_count and first_kept - oldest <= 2 * EVENTS_BY_AGE
  return call('XTRIM', ctx.history_key, 'MINID', is_exact and '=' or '~', '0-' .. int(first_kept))
end

-- A corrupt journal does not fail the step. `shampoo doctor` reports it.
local function trim_journal(ctx)
  local kept = Memory.default_limit(ctx, 'keep_journal')
  try_call('XTRIM', Events.journal_key(ctx), 'MAXLEN', '~', int(kept))
end

-- Runs the work of a number of steps. Returns the jobs and events deleted, and whether more may be over the limits.
local function run(ctx, steps)
  local profile = Retention.read(ctx, 0)
  if (tonumber(profile.hold_until) or 0) > ctx.now then
    return { jobs = 0, events = 0, suspended = true }
  end
  local jobs, more_jobs = delete_jobs(ctx, profile, JOBS_PER_STEP * steps)
  local events = trim_history(ctx, profile)
  trim_journal(ctx)
  Metrics.bound(ctx)
  if profile.retention_error then
    call('HDEL', ctx.profile_key, 'retention_error')
  end
  -- On a busy profile every step finds something new, so only one that reached a bound asks for another.
  return { jobs = jobs, events = events, more = more_jobs or events >= EVENTS_BY_AGE }
end

-- Never fails. Returns `jobs`, `events`, `more` and `suspended`, or else the `error`, which it also stores.
function Retention.step(ctx, steps)
  local ok, result = pcall(run, ctx, steps)
  if ok then
    return result
  end
  local message = tostring(type(result) == 'table' and result.err or result):sub(1, MAX_ERROR_BYTES)
  try_call('HSET', ctx.profile_key, 'retention_error', message)
  return { jobs = 0, events = 0, error = message }
end

return Retention
