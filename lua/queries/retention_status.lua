-- Reports whether retention keeps up. Operators only.
-- Flags:     no-writes
-- Arguments: none
-- Reply:     the error of the latest step, or ''; the age in ms of the oldest job that `keep_jobs` keeps, or -1 while
--            that limit is not reached; per limit that is exceeded by more than its slack: the setting and the excess
-- Cost:      O(log N)
local Finished = require('engine.store.finished')
local History = require('lib.history')
local Retention = require('engine.lifecycle.retention')
local Script = require('entry.script')
local int = require('lib.codec').int

local call = redis.call
local floor = math.floor

-- More than what accumulates between two steps: 100 events, or as many jobs that are too small to ask for one.
-- The history is trimmed in whole nodes, and an idle profile relies on heartbeats or `shampoo serve`.
local SLACK_JOBS = 500
local SLACK_EVENTS = 1000
local SLACK_BYTES = 8 * 2 ^ 20
local SLACK_SECONDS = 3600
-- A busy profile hovers around the share of `maxmemory` at which it deletes. These margins keep the report steady.
local MARGIN_ABOVE = 0.15
local MARGIN_BELOW = 0.05

local function check(overruns, setting, excess, slack)
  if excess > slack then
    table.insert(overruns, { setting, floor(excess) })
  end
end

-- Returns when the job at a rank finished, counted from the oldest. Returns nil if there is none.
local function finished_at(ctx, index, rank)
  local job_id = call('ZRANGE', Finished.key(ctx, index), int(rank), int(rank))[1]
  return job_id and tonumber(redis.pcall('HGET', ctx.prefix .. 'job:' .. job_id, 'changed_at'))
end

local function check_jobs(ctx, overruns, setting, state, excess)
  check(overruns, setting, excess.jobs, SLACK_JOBS)
  check(overruns, setting .. '_bytes', excess.bytes, SLACK_BYTES)
  local oldest_at = ctx.now
  for _, index in ipairs(Retention.INDEXES[state]) do
    oldest_at = math.min(oldest_at, finished_at(ctx, index, 0) or ctx.now)
  end
  check(overruns, setting .. '_seconds', (excess.before - oldest_at) / 1000, SLACK_SECONDS)
end

local function check_history(ctx, overruns, profile)
  local length = call('XLEN', ctx.history_key)
  -- The newest event always stays.
  if length <= 1 then
    return
  end
  check(overruns, 'keep_history', length - profile.keep_history, SLACK_EVENTS)
  local oldest = History.parse(call('XRANGE', ctx.history_key, '-', '+', 'COUNT', '1')[1])
  local age_seconds = (ctx.now - oldest.at) / 1000
  check(overruns, 'keep_history_seconds', age_seconds - profile.keep_history_seconds, SLACK_SECONDS)
end

-- Whether completed jobs beyond the default minimum are being deleted for lack of room.
local function is_out_of_room(ctx)
  local profile = Retention.read(ctx, -MARGIN_BELOW)
  return profile.completed_pruned and Retention.excess(ctx, profile, 'completed').jobs >= 0
end

local function covered_ms(ctx, completed)
  if completed.jobs < 0 and not is_out_of_room(ctx) then
    return -1
  end
  local oldest_kept_at = finished_at(ctx, 'completed', math.max(0, completed.jobs))
  return oldest_kept_at and math.max(0, ctx.now - oldest_kept_at) or -1
end

return Script.query(function(ctx)
  if not ctx.operator then
    return nil, 'DENIED'
  end
  local profile = Retention.read(ctx, MARGIN_ABOVE)
  local overruns = {}
  local completed = Retention.excess(ctx, profile, 'completed')
  check_jobs(ctx, overruns, 'keep_jobs', 'completed', completed)
  check_jobs(ctx, overruns, 'keep_failed', 'failed', Retention.excess(ctx, profile, 'failed'))
  check_history(ctx, overruns, profile)
  return { profile.retention_error or '', covered_ms(ctx, completed), overruns }
end)
