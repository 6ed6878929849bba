-- The stages (see stages.lua) that convert schema 9, of versions 1.1.0 to 2.0.0, to schema 10. from_9_batches.lua has
-- one more.
local Batches = require('engine.store.batches')
local Finished = require('engine.store.finished')
local Records = require('engine.store.records')
local Results = require('engine.store.results')
local SlotTimers = require('engine.scheduling.slot_timers')
local Stages = require('engine.upgrade.stages')
local int = require('lib.codec').int

local call = redis.call
-- The families of the keys that schema 9 kept under `rate_log::`.
local NEW_FAMILIES = { listing = 'listing', claims = 'customer_claims', markers = 'rate_markers' }
local From9 = {}

-- Stops the old versions from writing, and deletes what only they used.
function From9.begin(ctx)
  call('HSET', ctx.profile_key, 'schema', 910)
  call('HDEL', ctx.profile_key, 'rates_due')
  call('UNLINK', Batches.times_key(ctx, 'unfinished'))
  return '0', 1, 1
end

-- Moves a batch's failed job that never ran to the index for such jobs. Returns 1 if that is a change.
local function separate_batch_job(ctx, job_id)
  local job = Records.read(ctx, job_id)
  if not job or Finished.index_for(job, 'failed') ~= 'batch_never_ran' then
    return 0
  end
  if call('ZREM', Finished.key(ctx, 'never_ran'), job.id) + call('ZREM', Finished.key(ctx, 'failed'), job.id) == 0 then
    return 0
  end
  Finished.add_to_index(ctx, job, 'failed', job.last_event)
  return 1
end

-- Adds a completed job that has a result to the `results` of its batch. Returns 1 if that is a change.
local function list_result(ctx, job_id, batch_id)
  local batch = Batches.get(ctx, batch_id)
  if not (batch and Results.exists(ctx, job_id)) then
    return 0
  end
  local created = call('ZSCORE', ctx.prefix .. 'jobs', job_id) or int(batch.last_event)
  return call('ZADD', Batches.jobs_key(ctx, batch, 'results'), created, job_id)
end

-- Converts a job, and returns the number of changes.
local function convert_job(ctx, key)
  local state, batch_id, lane_id, attempts =
    unpack(redis.pcall('HMGET', key, 'state', 'batch_id', 'lane_id', 'attempts'))
  -- Without the field `attempts`, a claim does not read the job's lane.
  local changed = lane_id and not attempts and call('HSET', key, 'attempts', '0') or 0
  local job_id = batch_id and key:sub(#ctx.prefix + #'job:' + 1)
  if batch_id and state == 'failed' then
    return changed + separate_batch_job(ctx, job_id)
  end
  if batch_id and state == 'completed' then
    return changed + list_result(ctx, job_id, batch_id)
  end
  return changed
end

-- Whether a key under `rate_log::` is the log of a kind whose name begins with a colon, which only 1.x allowed.
local function is_log_of_kind(ctx, key)
  return call('HEXISTS', ctx.prefix .. 'rate_limits', key:sub(#ctx.prefix + #'rate_log:' + 1)) == 1
end

From9.convert_keys = Stages.for_each_key(function(ctx, key, family)
  if family == 'job' then
    return convert_job(ctx, key)
  end
  if family == 'rate_log' then
    local name, parts = key:match('^rate_log::(%l+)(.*)', #ctx.prefix + 1)
    if NEW_FAMILIES[name] and not is_log_of_kind(ctx, key) then
      call('RENAME', key, ctx.prefix .. NEW_FAMILIES[name] .. parts)
      return 1
    end
  end
end)

-- Moves the timers of the queues that wait for a customer's rate to those of slot_timers.lua.
function From9.move_held_queues(ctx)
  local key = ctx.prefix .. 'rate_log::held'
  local timers = is_log_of_kind(ctx, key) and {} or call('ZRANGE', key, 0, Stages.PAGE_SIZE - 1, 'WITHSCORES')
  for n = 1, #timers, 2 do
    SlotTimers.add(ctx, 'queue', timers[n], tonumber(timers[n + 1]))
    call('ZREM', key, timers[n])
  end
  return timers[1] and 'more' or '0', #timers / 2, #timers / 2
end

return From9
