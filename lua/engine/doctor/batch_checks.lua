-- The checks of `shampoo doctor` for batches. checks.lua offers them beside its own.
local BatchCancellation = require('engine.lifecycle.batch_cancellation')
local BatchCounts = require('engine.lifecycle.batch_counts')
local Batches = require('engine.store.batches')
local Dependencies = require('engine.store.dependencies')
local Events = require('lib.events')
local Findings = require('engine.doctor.findings')
local Records = require('engine.store.records')
local ResultGaps = require('engine.store.result_gaps')
local Results = require('engine.store.results')
local Stopping = require('engine.store.stopping')
local int = require('lib.codec').int

local call = redis.call
local expect = Findings.expect
local report = Findings.report
local ZSET = Findings.ZSET
local IS_STATUS = { open = true, running = true, completed = true, failed = true }
local BatchChecks = {}

local function check_listings(ctx, batch)
  for _, key in ipairs(Batches.listings(ctx, batch)) do
    expect(ctx, ZSET, key, batch.id, batch.position)
  end
  if Batches.has_ended(batch) then
    local times = Batches.times_key(ctx, batch.status)
    expect(ctx, ZSET, times, batch.id, tonumber(call('ZSCORE', times, batch.id)) or batch.changed_at)
  end
  local upkeep = Batches.upkeep_key(ctx)
  if Batches.needs_upkeep(batch) then
    expect(ctx, ZSET, upkeep, batch.id, tonumber(call('ZSCORE', upkeep, batch.id)) or 0)
  end
  if BatchCancellation.is_clearing(batch) then
    expect(ctx, Findings.HASH, ctx.profile_key, 'batches_due', 0)
  elseif ctx.batches_due == math.huge then
    expect(ctx, Findings.HASH, ctx.profile_key, 'batches_due', ctx.now)
  end
end

-- Checks that the end of a job will reach a batch that depends on it (see batch_parents.lua).
local function check_parent(ctx, batch_id, job_id)
  local newest = tonumber(Events.newest(ctx))
  local dependents = Dependencies.key(ctx, job_id)
  local score = tonumber(call('ZSCORE', dependents, batch_id)) or newest
  expect(ctx, ZSET, dependents, batch_id, score)
  local outcome = Dependencies.outcome(ctx, job_id)
  -- Leave out an exhausted job, because timers.lua may be yet to handle the end of its last lease.
  if outcome == 'completed' or outcome == 'missing' or outcome == 'failed' and score > 0 then
    local ended, entry = ctx.prefix .. 'ended_parents', job_id .. ' ' .. outcome
    expect(ctx, ZSET, ended, entry, tonumber(call('ZSCORE', ended, entry)) or newest)
  end
end

-- Checks that the jobs which a filler has created are remembered only for a batch that has one.
function BatchChecks.batch_fill(ctx, batch_id)
  local key = Batches.fill_key(ctx, { id = batch_id })
  if call('HEXISTS', ctx.prefix .. 'batch:' .. batch_id, 'filler') == 0 and call('EXISTS', key) == 1 then
    report(ctx, 'index_stale', key, 'has no batch that a job fills', 'UNLINK')
  end
end

function BatchChecks.batch_named(ctx, batch_id)
  local key = Batches.named_key(ctx, { id = batch_id })
  if call('EXISTS', ctx.prefix .. 'batch:' .. batch_id) == 0 and call('EXISTS', key) == 1 then
    report(ctx, 'index_stale', key, 'has no batch', 'UNLINK')
  end
end

-- Checks that a batch is readable and listed.
function BatchChecks.batch(ctx, batch_id)
  local batch = Batches.get(ctx, batch_id)
  if not (batch and batch.name and IS_STATUS[batch.status]) then
    local key = ctx.prefix .. 'batch:' .. batch_id
    return call('EXISTS', key) == 1 and report(ctx, 'record_invalid', key, 'has a missing or invalid field')
  end
  check_listings(ctx, batch)
  if batch.filler then
    check_parent(ctx, batch.id, batch.filler)
    if batch.from_job ~= batch.filler then
      report(ctx, 'index_missing', batch.key, 'does not name the job that fills it', 'HSET', 'from_job', batch.filler)
    end
  end
end

-- Checks that a batch's total and its status agree with its sets of jobs.
function BatchChecks.batch_counts(ctx, batch_id)
  local batch = Batches.get(ctx, batch_id)
  if not (batch and IS_STATUS[batch.status]) then
    return
  end
  local pending = Batches.count_pending(ctx, batch)
  local counted = pending + Batches.count_failed(ctx, batch)
  if batch.total < counted then
    local message = 'total is ' .. int(batch.total) .. ', but ' .. int(counted) .. ' jobs are pending or failed'
    report(ctx, 'counter_mismatch', batch.key, message, 'HSET', 'total', int(counted))
  end
  local status = BatchCounts.derive_status(ctx, batch, pending)
  if status ~= batch.status then
    report(
      ctx,
      'counter_mismatch',
      batch.key,
      'is ' .. batch.status .. ', expected ' .. status,
      'HSET',
      'status',
      status
    )
    if ctx.repair then
      BatchCounts.settle(ctx, batch)
    end
  end
end

-- Checks that an entry of `batches:*` or `batch_times:*` belongs there. An unreadable batch keeps its entries.
function BatchChecks.listed_batch(ctx, name, batch_id)
  local key = ctx.prefix .. name
  local batch = Batches.get(ctx, batch_id)
  if not (batch and IS_STATUS[batch.status]) then
    return call('EXISTS', ctx.prefix .. 'batch:' .. batch_id) == 0 and expect(ctx, ZSET, key, batch_id, false)
  end
  if Batches.has_ended(batch) and key == Batches.times_key(ctx, batch.status) then
    return
  end
  for _, expected in ipairs(Batches.listings(ctx, batch)) do
    if key == expected then
      return
    end
  end
  expect(ctx, ZSET, key, batch_id, false)
end

-- Checks that a job in a batch's set `results` has completed. If not, the batch has lost that result.
local function check_result(ctx, batch, key, job_id, state)
  if state == 'completed' then
    return
  end
  if ctx.repair and not state then
    BatchCounts.completed_deleted(ctx, { id = job_id, batch_id = batch.id })
    BatchCounts.flush(ctx)
  end
  report(ctx, 'index_stale', key, "job '" .. job_id .. "' has not completed", 'ZREM', job_id)
end

-- Checks a job that a batch waits for, because it has skipped a duplicate.
local function check_awaited(ctx, batch_id, key, job_id)
  if call('EXISTS', ctx.prefix .. 'batch:' .. batch_id) == 0 then
    return expect(ctx, ZSET, key, job_id, false)
  end
  local batch = Batches.get(ctx, batch_id)
  if batch and not batch.gap then
    report(ctx, 'index_missing', batch.key, 'has skipped a duplicate, but has no gap', 'HSET', 'gap', 'duplicate')
  end
  if tonumber(call('ZSCORE', key, job_id)) == Batches.AWAITED.pending then
    check_parent(ctx, batch_id, job_id)
  end
end

-- Checks that a cancellation has not missed a pending job. A repair clears the batch again.
local function check_cancelled(ctx, batch, job_id, created)
  local is_reached = batch.cancelled and created <= (batch.cancel_cursor or math.huge)
  if not is_reached or BatchCancellation.is_spared(batch, ctx.prefix .. 'job:' .. job_id) then
    return
  end
  report(ctx, 'index_stale', batch.key, "is cancelled, but job '" .. job_id .. "' is not", 'HSET', 'cancel_cursor', '0')
  if ctx.repair then
    batch.cancel_cursor = 0
    Batches.request_upkeep(ctx, batch, 0)
  end
end

-- Checks that a job in one of a batch's sets belongs to that batch, and is counted as its hash says.
function BatchChecks.counted_job(ctx, batch_id, set, job_id)
  local key = Batches.jobs_key(ctx, { id = batch_id }, set)
  if set == 'awaited' then
    return check_awaited(ctx, batch_id, key, job_id)
  end
  local created = tonumber(call('ZSCORE', key, job_id))
  local state, own_batch_id = unpack(call('HMGET', ctx.prefix .. 'job:' .. job_id, 'state', 'batch_id'))
  if call('EXISTS', ctx.prefix .. 'batch:' .. batch_id) == 0 or state and own_batch_id ~= batch_id then
    return expect(ctx, ZSET, key, job_id, false)
  end
  local batch = Batches.get(ctx, batch_id)
  if set == 'stopping' then
    return expect(ctx, ZSET, key, job_id, state == 'failed' and tonumber(call('ZSCORE', Stopping.key(ctx), job_id)))
  end
  if set == 'results' then
    return batch and created and check_result(ctx, batch, key, job_id, state)
  end
  local actual = batch and created and BatchCounts.classify(ctx, job_id, created)
  if actual == 'pending' and set == 'pending' then
    return check_cancelled(ctx, batch, job_id, created)
  end
  if not actual or actual == set then
    return
  end
  if ctx.repair then
    BatchCounts.correct(ctx, batch, set, job_id, created)
  end
  report(ctx, 'index_stale', key, "job '" .. job_id .. "' is " .. actual, 'ZREM', job_id)
end

-- Checks that a batch has noted whether one of its completed jobs has a result.
local function check_noted(ctx, batch, job, has_result)
  if ResultGaps.has_noted(batch, job.kind, has_result) then
    return
  end
  local message = "has not noted whether job '" .. job.id .. "' has a result"
  report(ctx, 'index_missing', batch.key, message, 'HSET', 'result_kinds', batch.result_kinds or '\n')
  if ctx.repair then
    ResultGaps.note_completed(batch, job.kind, has_result)
  end
end

-- Checks that a job is in one of its batch's sets, unless it has completed without a result.
function BatchChecks.member(ctx, batch_id, job_id)
  local batch = Batches.get(ctx, batch_id)
  if not batch then
    return
  end
  local stops_at = Stopping.ends_at(ctx, job_id)
  if stops_at and call('HGET', ctx.prefix .. 'job:' .. job_id, 'state') == 'failed' then
    expect(ctx, ZSET, Batches.jobs_key(ctx, batch, 'stopping'), job_id, stops_at)
  end
  for _, set in ipairs(Batches.JOB_SETS) do
    if call('ZSCORE', Batches.jobs_key(ctx, batch, set), job_id) then
      return
    end
  end
  local created = tonumber(call('ZSCORE', ctx.prefix .. 'jobs', job_id)) or batch.last_event
  local set = BatchCounts.classify(ctx, job_id, created)
  if set == 'completed' then
    local job, has_result = Records.read(ctx, job_id), Results.exists(ctx, job_id)
    if job then
      check_noted(ctx, batch, job, has_result)
    end
    set = has_result and 'results'
  end
  if set then
    expect(ctx, ZSET, Batches.jobs_key(ctx, batch, set), job_id, created)
  end
end

return BatchChecks
