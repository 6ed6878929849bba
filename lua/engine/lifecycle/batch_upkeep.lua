-- The work on batches that no job's own script does: cancelling, and deleting batches that ended.
--
-- The profile's `batches_due` is the time of the next step. It exists while the profile has any batch. Steps run in
-- calls that handle no job, such as heartbeats, empty claims and waits, so that jobs pay nothing for them.
local BatchCounts = require('engine.lifecycle.batch_counts')
local Batches = require('engine.store.batches')
local Cascade = require('engine.lifecycle.cascade')
local Dependencies = require('engine.store.dependencies')
local Events = require('lib.events')
local Finished = require('engine.store.finished')
local Index = require('engine.lifecycle.index')
local Records = require('engine.store.records')
local Retention = require('engine.lifecycle.retention')
local Transitions = require('engine.lifecycle.transitions')
local int = require('lib.codec').int

local call = redis.call
local BATCHES_PER_STEP = 50
local CANCELLED_PER_STEP = 100
local INTERVAL_WITHOUT_WORK_MS = 60000
-- If no call without a job arrives for this long, because the workers are never idle, any claim runs the step.
local MAX_DELAY_MS = 30000
local AGE_SETTINGS = { completed = 'keep_jobs_seconds', failed = 'keep_failed_seconds' }
local BatchUpkeep = {}

-- Cancels up to CANCELLED_PER_STEP of the batch's pending jobs. Returns how many it has read.
function BatchUpkeep.cancel_jobs(ctx, batch)
  local entries = call('ZRANGE', Batches.jobs_key(ctx, batch, 'pending'), 0, CANCELLED_PER_STEP - 1, 'WITHSCORES')
  for n = 1, #entries, 2 do
    if not BatchCounts.correct(ctx, batch, 'pending', entries[n], tonumber(entries[n + 1])) then
      Transitions.cancel(ctx, Records.read(ctx, entries[n]), 'its batch was cancelled')
    end
  end
  BatchCounts.settle(ctx, batch)
  return #entries / 2
end

-- Looks at the unfinished batches in turn, and continues the first cancellation whose caller has stopped. Returns
-- whether it has found one.
local function continue_cancellation(ctx)
  local key = Batches.times_key(ctx, 'running')
  local back = tonumber(call('ZRANGE', key, -1, -1, 'WITHSCORES')[2])
  for n, batch_id in ipairs(back and call('ZRANGE', key, 0, BATCHES_PER_STEP - 1) or {}) do
    call('ZADD', key, int(math.max(ctx.now, back + n)), batch_id)
    local batch = Batches.get(ctx, batch_id)
    if batch and batch.cancelled and not Batches.has_ended(batch) then
      local caller = ctx.caller
      ctx.caller = Events.SYSTEM_CALLER
      BatchUpkeep.cancel_jobs(ctx, batch)
      ctx.caller = caller
      return true
    end
  end
  return false
end

local function delete(ctx, batch)
  Batches.unindex(ctx, batch)
  call('UNLINK', batch.key, Batches.jobs_key(ctx, batch, 'failed'), Batches.jobs_key(ctx, batch, 'results'))
  call('UNLINK', Batches.jobs_key(ctx, batch, 'awaited'))
  Batches.remember(ctx, batch.id, false)
  Dependencies.parent_ended(ctx, batch.id, 'missing')
end

-- Deletes the oldest batches with this status that exceed the retention limits. Returns whether there may be more.
local function delete_ended(ctx, profile, status)
  local key = Batches.times_key(ctx, status)
  local too_old = math.max(-1, ctx.now - profile[AGE_SETTINGS[status]] * 1000)
  local excess = math.max(call('ZCARD', key) - profile.keep_batches, call('ZCOUNT', key, '-inf', int(too_old)))
  if excess <= 0 then
    return false
  end
  local has_deleted = false
  for _, batch_id in ipairs(call('ZRANGE', key, 0, math.min(excess, BATCHES_PER_STEP) - 1)) do
    local batch = Batches.get(ctx, batch_id)
    if not batch or batch.status ~= status then
      call('ZREM', key, batch_id)
    elseif batch.filler or call('EXISTS', Finished.readers_key(ctx, batch_id)) == 1 then
      -- Its filler may run again, or a dependent may still read its counts, so treat it as if it had just ended.
      call('ZADD', key, ctx.now_text, batch_id)
    else
      delete(ctx, batch)
      has_deleted = true
    end
  end
  return has_deleted and excess > BATCHES_PER_STEP
end

local function apply_retention(ctx)
  local profile = Retention.read(ctx, 0)
  if (tonumber(profile.hold_until) or 0) > ctx.now then
    return false
  end
  local more_completed = delete_ended(ctx, profile, 'completed')
  return delete_ended(ctx, profile, 'failed') or more_completed
end

local function next_step_at(ctx)
  if call('EXISTS', Batches.times_key(ctx, 'running')) == 1 then
    return ctx.now + Batches.UPKEEP_MS
  end
  if call('EXISTS', Batches.listing_key(ctx, 'all', '*')) == 1 then
    return ctx.now + INTERVAL_WITHOUT_WORK_MS
  end
  return math.huge
end

-- Runs a step, and returns whether another one is due at once. The same rules apply as for `Cascade.step`.
function BatchUpkeep.step(ctx)
  if ctx.batches_due == math.huge then
    return false
  end
  Index.flush(ctx)
  local has_changed = continue_cancellation(ctx)
  local more = apply_retention(ctx) or has_changed
  Batches.set_due(ctx, more and ctx.now or next_step_at(ctx))
  Cascade.step(ctx)
  Index.flush(ctx)
  return more
end

-- Like `step`, but only if one is due. `is_busy` says that the call has handled jobs.
function BatchUpkeep.step_if_due(ctx, is_busy)
  return ctx.batches_due + (is_busy and MAX_DELAY_MS or 0) <= ctx.now and BatchUpkeep.step(ctx)
end

return BatchUpkeep
