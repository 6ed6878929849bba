-- Deletes the finished jobs and events that exceed the retention limits. Calls that write do this themselves, in
-- bounded steps, so no separate cleanup process has to keep up with them. The steps also update listing_index.lua.
--
-- A step is triggered by every hundredth event, by a worker's heartbeat, and by creating or finishing large jobs (see
-- finished.lua). script.lua runs the steps after the call's own writes.
--
-- If `maxmemory` is known, the default limits on the number of jobs depend on memory use. With 256 MiB, the limit for
-- failed jobs is 100,000 while Redis is at most 60% full. Above that, it normally drops to its minimum of 2,500.
--
-- The oldest jobs are deleted first, but failed jobs that never ran are deleted before other failed jobs. Suppose that
-- `keep_failed` is 10,000, and a job fails along with its 10,500 dependents. That job stays, and 501 dependents go.
-- A tenth of the limits is reserved for the newest jobs that never ran, so that old failures cannot leave them no room.
--
-- A batch's jobs that never ran are its remaining work, which a retry must find. So they count toward the limits on
-- count and size only while Redis is short of memory. Otherwise only their age deletes them.
--
-- Retention uses these fields of the profile's hash, besides the settings and the byte totals (see finished.lua):
--   <index>_pruned    the last event of the newest job deleted from `finished:<index>`; it tells `shampoo doctor` which
--                     jobs may be absent
--   pruned            how many steps have deleted jobs; `shampoo doctor` discards a recount during which this changed
--   hold_until        retention deletes nothing before this time; `shampoo doctor` sets it
--   retention_error   the error of the latest failed step; the next successful step clears it
local BatchCounts = require('engine.lifecycle.batch_counts')
local Batches = require('engine.store.batches')
local Codec = require('lib.codec')
local Counters = require('engine.store.counters')
local Dependencies = require('engine.store.dependencies')
local Events = require('lib.events')
local Finished = require('engine.store.finished')
local History = require('lib.history')
local IdleWorkers = require('engine.scheduling.idle_workers')
local Index = require('engine.lifecycle.index')
local Limits = require('limits')
local ListingIndex = require('engine.store.listing_index')
local Logs = require('engine.store.logs')
local Memory = require('lib.memory')
local Metrics = require('engine.store.metrics')
local Queues = require('engine.store.queues')
local Records = require('engine.store.records')
local Values = require('engine.store.values')

local int = Codec.int
local NUMBER = Codec.NUMBER
local checked = Records.checked
local call = redis.call
local try_call = redis.pcall
local unpack = unpack
local min = math.min
local max = math.max
local JOBS_PER_STEP = 200
local MAX_JOBS_PER_CALL = 600
-- The part of MAX_JOBS_PER_CALL that failed jobs may use, so that some is always left for deleting completed jobs.
local MAX_FAILED_PER_CALL = 500
-- The most jobs of earlier calls that one call adds to the listing index.
local MAX_LISTED_PER_CALL = 2000
-- The most events that one call trims from the history because of their age.
local EVENTS_BY_AGE = 1000
local RESERVED_DIVISOR = 10
-- While failed jobs exceed their limit on size, the most jobs that are reserved, because a step must read their sizes.
local MAX_RESERVED_BY_SIZE = 200
local MAX_ERROR_BYTES = 300
local SETTINGS = {
  'keep_jobs',
  'keep_jobs_bytes',
  'keep_jobs_seconds',
  'keep_failed',
  'keep_failed_bytes',
  'keep_failed_seconds',
  'keep_batches',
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
  'batch_never_ran_pruned',
  'batch_never_ran_bytes',
  unpack(SETTINGS),
}
local JOB_FIELDS = { 'state', 'project', 'kind', 'bytes', 'lane_id', 'has_dependents', 'log', 'batch_id', 'changed_at' }
local SETTING_OF = { completed = 'keep_jobs', failed = 'keep_failed' }
-- For each setting, the fraction of `maxmemory` above which its default normally drops to the minimum (see `has_room`).
local ROOM = { keep_jobs = Memory.SHARES.completed_jobs, keep_failed = Memory.SHARES.failed_jobs }
local Retention = {}

-- The indexes that share each state's limits, in the order in which they are emptied.
Retention.INDEXES = { completed = { 'completed' }, failed = { 'batch_never_ran', 'never_ran', 'failed' } }

-- Whether there is enough memory for the setting `name` to default to Limits.keep_with_room instead of its minimum.
--
-- For `keep_failed`, this is also true in two cases where memory is short:
--   1. Completed jobs exceed their limit by more than JOBS_PER_STEP, so they can be deleted instead.
--   2. This call has retried a failed job. A bulk retry must not delete the failed jobs that it has yet to retry.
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
-- `margin` is added to the memory thresholds in ROOM. The status query passes a margin so that its report does not flip
-- back and forth while memory use hovers around a threshold.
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
  local has_limit = profile.batch_never_ran_bytes and Memory.read(ctx).maximum > 0
  profile.counts_batches = has_limit and not has_room(ctx, profile, 'keep_failed', margin)
  return profile
end

-- Whether the jobs in an index count toward the limits on count and size.
local function is_counted(profile, index)
  return index ~= 'batch_never_ran' or profile.counts_batches
end

-- Compares the jobs in `state` with their retention limits. In the result, `jobs` and `bytes` are the amounts over the
-- limits on count and size. `before` is the cutoff for age: a job that finished at or before that time is too old.
function Retention.excess(ctx, profile, state)
  local setting = SETTING_OF[state]
  local bytes = tonumber(profile[state .. '_bytes']) or 0
  bytes = bytes - (tonumber(profile[state .. '_held_bytes']) or 0)
  local stored = 0
  for _, index in ipairs(Retention.INDEXES[state]) do
    if is_counted(profile, index) then
      stored = stored + call('ZCARD', Finished.key(ctx, index))
    else
      bytes = bytes - (tonumber(profile.batch_never_ran_bytes) or 0)
    end
  end
  return {
    stored = stored,
    jobs = stored - profile[setting],
    bytes = bytes - profile[setting .. '_bytes'],
    before = ctx.now - profile[setting .. '_seconds'] * 1000,
  }
end

-- Returns a failed job's `fill_key` if a parent is the cause. Its filler must then create it again (see filling.lua).
local function find_fill_key(job_key)
  local fill_key, cancelled, reason = unpack(call('HMGET', job_key, 'fill_key', 'cancelled', 'reason'))
  return not cancelled and (reason or ''):find('^dependency ') and fill_key
end

-- Adds the oldest remaining job to `selection.to_delete`, or to `selection.to_hold` if it is still needed.
-- Returns false, and adds nothing, if the retention limits allow the job to stay.
local function select_job(ctx, selection, excess, job_id)
  local key = ctx.prefix .. 'job:' .. job_id
  local is_excess = selection.count < selection.unreserved and (excess.jobs > 0 or excess.bytes > 0)
  -- The last field is the job's age, which matters only if the other limits let the job stay.
  local reply = try_call('HMGET', key, unpack(JOB_FIELDS, 1, is_excess and #JOB_FIELDS - 1 or #JOB_FIELDS))
  local state, project, kind, bytes, lane_id, has_dependents, log, batch_id, changed_at = unpack(checked(reply))
  -- If the job's hash is missing, incomplete or in another state, have only its index entry removed. A wrong index
  -- entry must never cause an unfinished job to be deleted.
  if state ~= selection.state or not (project and kind) then
    return true
  end
  if not is_excess and (tonumber(changed_at) or 0) > excess.before then
    return false
  end
  bytes = NUMBER[bytes] or 0
  excess.bytes = excess.bytes - bytes
  local job = { id = job_id, project = project, kind = kind, bytes = bytes }
  if lane_id or has_dependents or log or batch_id then -- without these, the table is half the size
    job.lane_id, job.is_parent, job.has_log, job.batch_id = lane_id, has_dependents, log, batch_id
  end
  if state == 'failed' then
    job.blocked_by, job.has_values, job.after, job.after_any, job.fill_batch =
      unpack(call('HMGET', key, 'blocked_by', 'value_bytes', 'after', 'after_any', 'fill_batch'))
    job.fill_key = job.fill_batch and job.blocked_by and find_fill_key(key)
  end
  local is_needed = (has_dependents or batch_id) and Finished.is_needed(ctx, job, state)
  local list = is_needed and selection.to_hold or selection.to_delete
  list[#list + 1] = job
  return true
end

-- Returns how many of the jobs that never ran, counted from the oldest, are outside their reserved share.
local function count_unreserved(ctx, profile, index, excess)
  local key = Finished.key(ctx, index)
  local reserved = math.floor(profile.keep_failed / RESERVED_DIVISOR)
  if excess.bytes > 0 and reserved > 0 then
    local room = profile.keep_failed_bytes / RESERVED_DIVISOR
    local newest = call('ZRANGE', key, '0', int(min(reserved, MAX_RESERVED_BY_SIZE) - 1), 'REV')
    reserved = 0
    for _, job_id in ipairs(newest) do
      room = room - (tonumber(try_call('HGET', ctx.prefix .. 'job:' .. job_id, 'bytes')) or 0)
      if room < 0 then
        break
      end
      reserved = reserved + 1
    end
  end
  return call('ZCARD', key) - reserved
end

-- Selects up to `budget` of an index's oldest jobs. The result's `count` is the number of entries to
-- remove from the index. Also subtracts the selected jobs from `excess`, the amount by which the limits are exceeded.
local function select_oldest(ctx, profile, state, index, excess, budget)
  local selection = { state = state, count = 0, unreserved = math.huge, to_delete = {}, to_hold = {} }
  if index ~= state and (excess.jobs > 0 or excess.bytes > 0) then
    selection.unreserved = count_unreserved(ctx, profile, index, excess)
  end
  repeat
    -- Read at least as many jobs as exceed the count limit, if `budget` allows. We cannot tell in advance how many
    -- exceed the size or age limit, so each further read about doubles the total.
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
  for n = 1, #jobs do
    local job = jobs[n]
    local job_id = job.id
    keys[4 * n - 3] = prefix .. 'job:' .. job_id
    keys[4 * n - 2] = prefix .. 'payload:' .. job_id
    keys[4 * n - 1] = prefix .. 'errors:' .. job_id
    keys[4 * n] = prefix .. 'result:' .. job_id
    if job.has_values then
      call('UNLINK', Values.key(ctx, job_id))
    end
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
    return job.batch_id and BatchCounts.completed_deleted(ctx, job)
  end
  try_call('ZREM', Queues.key(ctx, 'failed', queue), job.id)
  if job.batch_id then
    BatchCounts.failure_deleted(ctx, job)
  end
  if job.blocked_by then
    Dependencies.unlink(ctx, job)
  end
  for parent_id in Dependencies.parents(job) do
    if Batches.get_parent(ctx, parent_id) then
      try_call('ZREM', Finished.readers_key(ctx, parent_id), job.id)
    end
  end
  if job.fill_key then
    try_call('HDEL', Batches.fill_key(ctx, { id = job.fill_batch }), job.fill_key)
  end
  if job.is_parent then
    call('DEL', Finished.readers_key(ctx, job.id))
    Dependencies.parent_ended(ctx, job.id, 'missing')
  end
end

-- Deletes jobs and their index entries, except those in `finished:<index>`, which the caller removes. The jobs' own
-- keys are deleted first. If an ACL denies that, the jobs are then still in every index.
local function delete(ctx, profile, state, index, jobs)
  unlink(ctx, jobs)
  local job_ids = {}
  for n = 1, #jobs do
    job_ids[n] = jobs[n].id
    unindex(ctx, jobs[n], state)
  end
  pcall(ListingIndex.remove, ctx, jobs, job_ids) -- if this fails, the next step builds the index anew
  try_call('ZREM', ctx.prefix .. 'jobs', unpack(job_ids))
  local field = index .. '_pruned'
  local last_event = tonumber(call('ZSCORE', Finished.key(ctx, index), job_ids[#job_ids]))
  if last_event > (tonumber(profile[field]) or 0) then
    call('HSET', ctx.profile_key, field, int(last_event))
  end
end

local function total_bytes(jobs)
  local bytes = 0
  for _, job in ipairs(jobs) do
    bytes = bytes + job.bytes
  end
  return bytes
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
  if selection.count > 0 and index == 'batch_never_ran' then
    Finished.discount_never_ran(ctx, total_bytes(selection.to_delete) + total_bytes(selection.to_hold))
  end
end

-- Deletes the jobs in `state` that exceed the retention limits. The limits on count and size apply to all the state's
-- `finished:<index>` sets together. Returns the number of entries removed from those sets (at most `budget`), and the
-- number of jobs deleted.
local function apply_limits(ctx, profile, state, budget)
  local excess = Retention.excess(ctx, profile, state)
  if excess.stored == 0 and not (state == 'failed' and profile.batch_never_ran_bytes) then
    return 0, 0
  end
  local seen = 0
  local deleted = 0
  for _, index in ipairs(Retention.INDEXES[state]) do
    if index ~= 'batch_never_ran' or profile.batch_never_ran_bytes then
      local limits = is_counted(profile, index) and excess or { jobs = 0, bytes = 0, before = excess.before }
      local selection = select_oldest(ctx, profile, state, index, limits, budget - seen)
      remove_selected(ctx, profile, index, selection)
      seen = seen + selection.count
      deleted = deleted + #selection.to_delete
    end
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

-- Deletes up to `budget` jobs that exceed the limits, and at most MAX_JOBS_PER_CALL. Failed jobs may use up to half of
-- `budget`, and completed jobs the rest. Returns the number deleted, and whether either state used up its share.
local function delete_jobs(ctx, profile, budget)
  -- Clear the queues that are cached in `ctx`, so that the code below visits only the queues that retention touches.
  -- The calling script has already written its buffered changes.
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

-- Trims the history to its limits on count and age, and returns how many events it deleted. The newest event always
-- stays, because `Events.newest` reads the current event number from it.
local function trim_history(ctx, profile)
  local newest = tonumber(Events.newest(ctx))
  local length = call('XLEN', ctx.history_key)
  local oldest = newest - length + 1
  local kept_by_count = newest - min(length, max(1, profile.keep_history)) + 1
  local too_old = ctx.now - profile.keep_history_seconds * 1000
  local event = too_old > 0 and History.get(ctx, kept_by_count)
  local first_kept = kept_by_count
  if event and event.at <= too_old then
    first_kept = History.search(ctx.history_key, too_old + 1, kept_by_count, min(newest, kept_by_count + EVENTS_BY_AGE))
  end
  if first_kept <= oldest then
    return 0
  end
  -- Trimming with `~` frees only whole nodes of the stream, and so could leave events that are past the age limit. If
  -- there are such events, trim exactly, unless that would delete too many at once.
  local is_exact = first_kept > kept_by_count and first_kept - oldest <= 2 * EVENTS_BY_AGE
  return call('XTRIM', ctx.history_key, 'MINID', is_exact and '=' or '~', '0-' .. int(first_kept))
end

-- Trims the journal to about `keep_journal` entries. Ignores errors, so that a corrupt journal does not fail the
-- retention step. `shampoo doctor` reports the corruption.
local function trim_journal(ctx)
  local kept = Memory.default_limit(ctx, 'keep_journal')
  try_call('XTRIM', Events.journal_key(ctx), 'MAXLEN', '~', int(kept))
end

-- Runs `steps` retention steps in one pass. Returns how many `jobs` and `events` it deleted, and whether there may
-- be `more` to do.
local function run(ctx, steps)
  local profile = Retention.read(ctx, 0)
  if (tonumber(profile.hold_until) or 0) > ctx.now then
    return { jobs = 0, events = 0, suspended = true }
  end
  -- Listings are complete without their index, so its errors, such as a lack of memory, must not stop the deletions.
  local is_listed, more_to_list = pcall(ListingIndex.extend, ctx, min(MAX_LISTED_PER_CALL, JOBS_PER_STEP * steps))
  local jobs, more_jobs = delete_jobs(ctx, profile, JOBS_PER_STEP * steps)
  local events = trim_history(ctx, profile)
  trim_journal(ctx)
  Metrics.bound(ctx)
  if profile.retention_error then
    call('HDEL', ctx.profile_key, 'retention_error')
  end
  -- Report `more` only if this step reached a limit on its work. Having deleted something is not enough, because on a
  -- busy profile every step does.
  local more = more_jobs or events >= EVENTS_BY_AGE or is_listed and more_to_list
  return { jobs = jobs, events = events, more = more }
end

-- Calls `run` and returns its result. If `run` raises an error, stores the message in the profile's `retention_error`
-- and returns it as `error`, so that the calling script does not fail.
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
