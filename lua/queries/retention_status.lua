-- Reports whether retention keeps up. Operators only.
-- Flags:     no-writes
-- Arguments: none
-- Reply:     the error of the latest retention step, or ''; the age in ms of the oldest completed job within the
--            `keep_jobs` limit, or -1 if that limit is not reached or there is no such job; per limit that is exceeded
--            by more than its SLACK_* constant: the setting's name and the excess
-- Errors:    DENIED
-- Cost:      O(log N)
local Finished = require('engine.store.finished')
local History = require('lib.history')
local Retention = require('engine.lifecycle.retention')
local Script = require('entry.script')
local int = require('lib.codec').int

local call = redis.call
local floor = math.floor

-- How far a limit may be exceeded before it is reported. Some excess is normal: up to 100 events or small jobs pile up
-- between two retention steps, and the history is trimmed only in whole stream nodes. On an idle profile, steps run
-- only for heartbeats, or from `shampoo serve` or `shampoo prune`.
local SLACK_JOBS = 500
local SLACK_EVENTS = 1000
local SLACK_BYTES = 8 * 2 ^ 20
local SLACK_SECONDS = 3600
-- By default, retention keeps fewer jobs once memory use passes a threshold (ROOM in retention.lua). Memory use can
-- hover around that threshold, which would make this report flip back and forth. So the check for exceeded limits adds
-- MARGIN_ABOVE to the threshold, and `is_out_of_room` subtracts MARGIN_BELOW. Both are fractions of `maxmemory`.
local MARGIN_ABOVE = 0.15
local MARGIN_BELOW = 0.05

local function check(overruns, setting, excess, slack)
  if excess > slack then
    table.insert(overruns, { setting, floor(excess) })
  end
end

-- Returns the finish time of the job at position `rank` in `index`, where 0 is the oldest. Returns nil if there is no
-- such job.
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
  -- Retention never deletes the newest event, so a history of one event exceeds no limit, however old it is.
  if length <= 1 then
    return
  end
  check(overruns, 'keep_history', length - profile.keep_history, SLACK_EVENTS)
  local oldest = History.parse(call('XRANGE', ctx.history_key, '-', '+', 'COUNT', '1')[1])
  local age_seconds = (ctx.now - oldest.at) / 1000
  check(overruns, 'keep_history_seconds', age_seconds - profile.keep_history_seconds, SLACK_SECONDS)
end

-- Whether completed jobs are at their limit: retention has deleted some, and at least `keep_jobs` remain. The default
-- `keep_jobs` drops once memory use passes a threshold. We test against that threshold minus MARGIN_BELOW, so that the
-- answer does not flip back and forth while memory use hovers around it.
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
