-- One step of `shampoo upgrade`, which converts a profile from schema 8 or 9. It also runs on a paused profile.
--
-- The stored schema is 809 during the stages that convert schema 8, and 910 during those that convert schema 9. Every
-- version rejects both numbers, so nothing else writes in between. No job or lane changes its state, so no event is
-- recorded. shampoo_queue/admin/upgrade.py has the order of the stages.
-- Flags:     allow-oom
-- Arguments: the stage; the cursor from the stage's last step, or 0
-- Reply:     effect (such as 'written'); the next cursor, or 0 at the end; how many entries were checked; how many were
--            changed. A stage that the profile is past reports 0
-- Errors:    UNAUTHENTICATED, SCHEMA
-- Cost:      O(log N) for each of about 500 entries
-- Retry:     runs again, which is harmless
local Auth = require('lib.auth')
local BatchCounts = require('engine.lifecycle.batch_counts')
local Batches = require('engine.store.batches')
local Codec = require('lib.codec')
local Context = require('lib.context')
local Dependencies = require('engine.store.dependencies')
local Finished = require('engine.store.finished')
local Holders = require('engine.scheduling.holders')
local Limits = require('limits')
local Records = require('engine.store.records')
local Results = require('engine.store.results')
local SlotTimers = require('engine.scheduling.slot_timers')

local call = redis.call
local int = Codec.int
local reject = Codec.reject
local PAGE_SIZE = 500
-- The order in which a profile stores the schema numbers.
local RANKS = { [8] = 1, [809] = 2, [9] = 3, [910] = 4 }
-- The key families of schema 8 to delete. Schema 9 still has `turn` keys, but as hashes instead of strings. Deleting an
-- old one is harmless: it only ends a slot reservation early.
local OBSOLETE_FAMILIES = { ring = true, ring_cursors = true, turn = true, holder = true }
-- The families of the keys that schema 9 kept under `rate_log::`.
local NEW_FAMILIES = { listing = 'listing', claims = 'customer_claims', markers = 'rate_markers' }

-- Each stage takes a cursor, and returns the last three items of the reply.

-- Returns a stage that scans the profile's keys. `convert` gets each key and its family, and returns 1 for a change.
local function for_each_key(convert)
  return function(ctx, cursor)
    local page = call('SCAN', cursor, 'MATCH', ctx.prefix .. '*', 'COUNT', PAGE_SIZE)
    local changed = 0
    for _, key in ipairs(page[2]) do
      changed = changed + (convert(ctx, key, key:match('^([%a_]+):', #ctx.prefix + 1)) or 0)
    end
    return page[1], #page[2], changed
  end
end

-- From schema 8

-- Stops the old version from writing. Then moves the pauses of worker processes (at most 100) from the hash `drained`
-- to the profile's hash, where they can expire (see holders.lua).
local function begin_9(ctx)
  local drained = ctx.prefix .. 'drained'
  local fields = call('HKEYS', drained)
  call('HSET', ctx.profile_key, 'schema', 809)
  for _, field in ipairs(fields) do
    local holder = field:match('^holder:(.*)')
    if holder then
      Holders.set(ctx, holder, true)
      call('HDEL', drained, field)
    end
  end
  if call('EXISTS', drained) == 0 then
    Context.set_control(ctx, 'drained', false)
  end
  return '0', 1, 1
end

-- Clears the deadline of a job that has already had an attempt, and returns 1 if it did so. In schema 8, a deadline
-- applied only to the first attempt. In schema 9 it applies to retries too, and could fail this job.
local function lift_deadline(key)
  local start_by, attempts = unpack(redis.pcall('HMGET', key, 'start_by', 'attempts'))
  if not start_by or start_by == '' or attempts == '0' then
    return 0
  end
  call('HSET', key, 'start_by', '')
  return 1
end

-- Deletes the obsolete keys, and clears the deadlines of jobs that have started.
local function convert_key_of_8(_, key, family)
  if OBSOLETE_FAMILIES[family] then
    return call('UNLINK', key)
  elseif family == 'job' then
    return lift_deadline(key)
  end
end

-- Moves the failed jobs that never ran to their own index. A damaged job stays where it is, for `shampoo doctor`.
local function separate_never_ran(ctx, cursor)
  local failed = Finished.key(ctx, 'failed')
  local page = call('ZSCAN', failed, cursor, 'COUNT', PAGE_SIZE)
  local entries = page[2]
  local moved = 0
  for n = 1, #entries, 2 do
    local job_id = entries[n]
    local last_event = entries[n + 1]
    local job = { key = ctx.prefix .. 'job:' .. job_id }
    local state = redis.pcall('HGET', job.key, 'state')
    if state == 'failed' and Finished.index_for(job, state) == 'never_ran' then
      call('ZADD', Finished.key(ctx, 'never_ran'), last_event, job_id)
      moved = moved + call('ZREM', failed, job_id)
    end
  end
  return page[1], #entries / 2, moved
end

-- From schema 9

local function begin_10(ctx)
  call('HSET', ctx.profile_key, 'schema', 910)
  call('HDEL', ctx.profile_key, 'rates_due')
  call('UNLINK', Batches.times_key(ctx, 'unfinished'))
  return '0', 1, 1
end

-- Whether a key under `rate_log::` is the log of a kind whose name begins with a colon, which only 1.x allowed.
local function is_log_of_kind(ctx, key)
  return call('HEXISTS', ctx.prefix .. 'rate_limits', key:sub(#ctx.prefix + #'rate_log:' + 1)) == 1
end

-- Moves a batch's failed job that never ran to the index for such jobs. Returns 1 if that is a change.
local function separate_batch_job(ctx, key)
  local state, batch_id = unpack(redis.pcall('HMGET', key, 'state', 'batch_id'))
  local job = state == 'failed' and batch_id and Records.read(ctx, key:sub(#ctx.prefix + #'job:' + 1))
  if not job or Finished.index_for(job, state) ~= 'batch_never_ran' then
    return 0
  end
  if call('ZREM', Finished.key(ctx, 'never_ran'), job.id) + call('ZREM', Finished.key(ctx, 'failed'), job.id) == 0 then
    return 0
  end
  Finished.add_to_index(ctx, job, state, job.last_event)
  return 1
end

-- Gives a lane's job the field `attempts`, without which a claim does not read its lane. Returns 1 if that is a change.
local function mark_lane_job(key)
  local lane_id, attempts = unpack(redis.pcall('HMGET', key, 'lane_id', 'attempts'))
  return lane_id and not attempts and call('HSET', key, 'attempts', '0') or 0
end

local function convert_key_of_9(ctx, key, family)
  if family == 'job' then
    return mark_lane_job(key) + separate_batch_job(ctx, key)
  end
  if family == 'rate_log' then
    local name, parts = key:match('^rate_log::(%l+)(.*)', #ctx.prefix + 1)
    if NEW_FAMILIES[name] and not is_log_of_kind(ctx, key) then
      call('RENAME', key, ctx.prefix .. NEW_FAMILIES[name] .. parts)
      return 1
    end
  end
end

-- Moves the timers of the queues that wait for a customer's rate to those of slot_timers.lua.
local function move_held_queues(ctx)
  local key = ctx.prefix .. 'rate_log::held'
  local timers = is_log_of_kind(ctx, key) and {} or call('ZRANGE', key, 0, PAGE_SIZE - 1, 'WITHSCORES')
  for n = 1, #timers, 2 do
    SlotTimers.add(ctx, 'queue', timers[n], tonumber(timers[n + 1]))
    call('ZREM', key, timers[n])
  end
  return timers[1] and 'more' or '0', #timers / 2, #timers / 2
end

-- Gives a batch whose jobs are all counted the status that they imply. Returns 1 if that is a change.
local function settle(ctx, batch)
  call('HDEL', batch.key, 'pending_cursor', 'failed_cursor')
  if batch.cancelled and Batches.count_pending(ctx, batch) > 0 then
    Batches.set(batch, { cancel_cursor = 0 })
    Batches.request_upkeep(ctx, batch, 0)
  end
  -- Version 1.x looks for a parent only among the jobs, so it may have reported the batch as missing.
  if call('ZREM', ctx.prefix .. 'ended_parents', batch.id .. ' missing') == 1 and Batches.has_ended(batch) then
    Dependencies.parent_ended(ctx, batch.id, batch.status)
  end
  if BatchCounts.derive_status(ctx, batch, Batches.count_pending(ctx, batch)) == batch.status then
    return 0
  end
  BatchCounts.settle(ctx, batch)
  return 1
end

-- Adds a completed job that has a result to the `results` of its batch.
local function list_result(ctx, key, family)
  local state, batch_id = unpack(family == 'job' and redis.pcall('HMGET', key, 'state', 'batch_id') or {})
  local batch = state == 'completed' and batch_id and Batches.get(ctx, batch_id)
  local job_id = key:sub(#ctx.prefix + #'job:' + 1)
  if batch and Results.exists(ctx, job_id) then
    local created = call('ZSCORE', ctx.prefix .. 'jobs', job_id) or int(batch.last_event)
    return call('ZADD', Batches.jobs_key(ctx, batch, 'results'), created, job_id)
  end
end

-- Schema 9 did not record which deleted jobs had a result. So if retention may have deleted any of a batch's completed
-- jobs, all those without a stored result count as gone.
local function count_deleted_results(ctx, batch)
  local completed = batch.total - Batches.count_pending(ctx, batch) - Batches.count_failed(ctx, batch)
  local missing = completed - call('ZCARD', Batches.jobs_key(ctx, batch, 'results'))
  if missing > 0 and (tonumber(call('HGET', ctx.profile_key, 'completed_pruned')) or 0) > batch.first_event then
    Batches.set(batch, { deleted_results = missing })
  end
end

-- Corrects the counts of a batch's jobs that were created after the event `step.after`, in the set `step.set` and the
-- sets that follow it. Returns whether it has reached their end before the step's limit.
local function count_jobs(ctx, batch, step)
  while Batches.JOB_SETS[step.set] do
    local set = Batches.JOB_SETS[step.set]
    local key = Batches.jobs_key(ctx, batch, set)
    local jobs = call('ZRANGE', key, '(' .. step.after, '+inf', 'BYSCORE', 'LIMIT', 0, PAGE_SIZE, 'WITHSCORES')
    for n = 1, #jobs, 2 do
      if BatchCounts.correct(ctx, batch, set, jobs[n], tonumber(jobs[n + 1])) then
        step.changed = step.changed + 1
      end
    end
    step.checked = step.checked + #jobs / 2
    if #jobs == 2 * PAGE_SIZE then
      step.after = jobs[#jobs]
      return false
    end
    step.set, step.after = step.set + 1, '0'
  end
  return true
end

-- Counts the jobs of batches that version 1.x has ended, retried or deleted. The cursor is `<rank> <set> <after>`: the
-- batch's rank among all batches, and the place in its jobs.
local function count_batches(ctx, cursor)
  local rank, set, after = cursor:match('^(%d+) (%d+) (%d+)$')
  local step = { rank = tonumber(rank or 0), set = tonumber(set or 1), after = after or '0', checked = 0, changed = 0 }
  while step.checked < PAGE_SIZE do
    local batch_id = call('ZRANGE', Batches.listing_key(ctx, 'all', '*'), int(step.rank), int(step.rank))[1]
    if not batch_id then
      return '0', step.checked, step.changed
    end
    local batch = Batches.get(ctx, batch_id)
    if batch and not count_jobs(ctx, batch, step) then
      break
    end
    if batch then
      count_deleted_results(ctx, batch)
    end
    step.changed = step.changed + (batch and settle(ctx, batch) or 0)
    step.rank, step.set, step.after, step.checked = step.rank + 1, 1, '0', step.checked + 1
  end
  return int(step.rank) .. ' ' .. step.set .. ' ' .. step.after, step.checked, step.changed
end

local function finish(ctx)
  call('HSET', ctx.profile_key, 'schema', Limits.schema)
  return '0', 1, 1
end

-- Each stage runs only while the profile stores its `schema`.
local STAGES = {
  begin_9 = { schema = 8, run = begin_9 },
  keys_of_8 = { schema = 809, run = for_each_key(convert_key_of_8) },
  never_ran = { schema = 809, run = separate_never_ran },
  finish_9 = { schema = 809, run = begin_10 },
  begin_10 = { schema = 9, run = begin_10 },
  keys_of_9 = { schema = 910, run = for_each_key(convert_key_of_9) },
  held_queues = { schema = 910, run = move_held_queues },
  results = { schema = 910, run = for_each_key(list_result) },
  batches = { schema = 910, run = count_batches },
  finish = { schema = 910, run = finish },
}

return function(keys, args)
  local name, cursor = unpack(args, Context.FIRST_ARGUMENT)
  local ctx, mismatch = Context.open(keys, args)
  if not Auth.operator(ctx, 'operators') then
    return reject('UNAUTHENTICATED')
  end
  local stage = STAGES[name]
  local rank = not mismatch and math.huge or RANKS[tonumber(call('HGET', ctx.profile_key, 'schema'))]
  if not rank or rank < RANKS[stage.schema] then
    return reject(mismatch)
  end
  -- The profile is past a stage if it began with a later schema, or if another `shampoo upgrade` was faster. Going on
  -- could delete `turn` keys that new workers are using.
  if rank > RANKS[stage.schema] then
    return { 'unchanged', '0', 0, 0 }
  end
  -- This changes nothing, but the operator's ACL of an older version denies it, and so fails before the first write.
  call('RENAME', ctx.profile_key, ctx.profile_key)
  local next_cursor, checked, changed = stage.run(ctx, cursor)
  return { changed > 0 and 'written' or 'unchanged', next_cursor, checked, changed }
end
