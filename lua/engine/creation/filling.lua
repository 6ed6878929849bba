-- Lets a job fill a batch in a way that is safe to repeat. That job is the batch's `filler`.
--
-- The client derives the IDs of the batch and of its jobs from the filler, so each run sends the same IDs. Retention
-- may delete a job between two runs, so the hash `batch_fill:<batch ID>` remembers each ID, with the result of its
-- create: '', or `=<ID>` for a duplicate. batch_parents.lua deletes that hash once the filler cannot run again.
local Auth = require('lib.auth')
local Batches = require('engine.store.batches')
local Records = require('engine.store.records')

local call = redis.call
local Filling = {}

-- Whether `fence` is that of the job's current run. A run that has lost its lease must not add to the batch, because
-- the queue may have cancelled the batch or forgotten its jobs since.
function Filling.is_current_run(ctx, job, fence)
  return job and job.fence == fence and Records.has_live_lease(ctx, job)
end

local function check_option(ctx, option)
  local batch_id, fence = option:match('^(%S*) ?(.*)')
  ctx.has_wildcard = Auth.granted(ctx, '*')
  -- A filler may also create jobs on another queue, or as another principal. Only their IDs then prevent duplicates.
  local batch = Batches.get_visible(ctx, batch_id)
  if not (batch and ctx.conductor and Auth.granted(ctx, batch.project)) then
    return { option = option }
  end
  if not Filling.is_current_run(ctx, batch.filler and Records.read(ctx, batch.filler), fence) then
    return { option = option, problem = 'LEASE_EXPIRED' }
  end
  return { option = option, batch = batch }
end

-- Returns the batch that a new job's option `fill` names as `<batch ID> <fence>`, if any, and an error, if any.
function Filling.find(ctx, option)
  if not (ctx.fill and ctx.fill.option == option) then
    ctx.fill = check_option(ctx, option)
  end
  return ctx.fill.batch, ctx.fill.problem
end

-- Returns the result of an earlier create of this job, or false.
function Filling.recall(ctx, batch, job_id)
  local result = call('HGET', Batches.fill_key(ctx, batch), job_id)
  return result == '' and job_id or result
end

function Filling.remember(ctx, batch, job_id, result)
  call('HSET', Batches.fill_key(ctx, batch), job_id, result == job_id and '' or result)
end

return Filling
