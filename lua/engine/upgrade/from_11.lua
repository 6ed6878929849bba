-- The stages (see stages.lua) that convert schema 11, of version 4.0.0, to schema 12.
local BatchParents = require('engine.lifecycle.batch_parents')
local Batches = require('engine.store.batches')
local Inbox = require('engine.store.inbox')
local Records = require('engine.store.records')
local ResultGaps = require('engine.store.result_gaps')
local Results = require('engine.store.results')
local Stages = require('engine.upgrade.stages')
local Values = require('engine.store.values')
local int = require('lib.codec').int

local From11 = {}

-- Stops the old version from writing.
function From11.begin(ctx)
  redis.call('HSET', ctx.profile_key, 'schema', 1112)
  return '0', 1, 1
end

-- Schema 11 lists a job under one message only, but has stored the start of each wait. Lists the job under the other
-- messages that it lacks. Returns 1 if that is a change.
local function complete_inbox(ctx, job)
  local fields = Records.checked(redis.pcall('HKEYS', Values.key(ctx, job.id)))
  table.sort(fields)
  local has_changed = false
  for _, field in ipairs(fields) do
    local name = field:match('^wait:(.+)')
    if name and Inbox.lacks_since(ctx, job, name) and Inbox.add_name(job, name) then
      has_changed = true
    end
  end
  return has_changed and Inbox.add(ctx, job) and 1 or 0
end

-- Tells a completed job's batch whether the job has a result. Returns 1 if that is a change.
local function note_result(ctx, job)
  local batch = Batches.get(ctx, job.batch_id)
  return batch and ResultGaps.note_completed(batch, job.kind, Results.exists(ctx, job.id)) and 1 or 0
end

From11.convert_keys = Stages.for_each_key(function(ctx, key, family)
  local job = family == 'job' and Records.read(ctx, key:sub(#ctx.prefix + #'job:' + 1))
  if job and job.batch_id and job.state == 'completed' then
    return note_result(ctx, job)
  end
  return job and job.waiting_since and complete_inbox(ctx, job) or 0
end)

-- Lets a batch and its filler name each other, and notes a duplicate that it still waits for. Schema 11 has forgotten a
-- filler or a duplicate that has completed. Returns 1 if anything has changed.
local function convert_batch(ctx, batch)
  local lacks_gap = not batch.gap and redis.call('EXISTS', Batches.jobs_key(ctx, batch, 'awaited')) == 1
  if lacks_gap then
    ResultGaps.note_duplicate(batch)
  end
  if not batch.filler or batch.from_job then
    return lacks_gap and 1 or 0
  end
  local job = Records.read(ctx, batch.filler)
  if job and BatchParents.is_filled_by(batch, job) then
    Batches.link_job(ctx, batch, job.id)
  else
    Batches.set(batch, { from_job = batch.filler })
  end
  return 1
end

-- Converts the batches from the oldest to the newest, so that a job lists them in order. The cursor is a rank.
function From11.convert_batches(ctx, cursor)
  local next_rank = cursor + Stages.PAGE_SIZE
  local batch_ids = redis.call('ZRANGE', Batches.listing_key(ctx, 'all', '*'), cursor, int(next_rank - 1))
  local changed = 0
  for _, batch_id in ipairs(batch_ids) do
    local batch = Batches.get(ctx, batch_id)
    changed = changed + (batch and convert_batch(ctx, batch) or 0)
  end
  return #batch_ids == Stages.PAGE_SIZE and int(next_rank) or '0', #batch_ids, changed
end

return From11
