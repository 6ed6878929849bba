-- Lets a job fill a batch in a way that is safe to repeat. That job is the batch's `filler`.
--
-- The client derives the batch's ID from the filler, and gives each job a key that is the same in every run. The hash
-- `batch_fill:<batch ID>` maps each key to the result of its create: the job's ID, or `=<ID>` for a duplicate. It
-- outlasts the jobs, which retention may delete between two runs. batch_parents.lua deletes it in the end.
--
-- But if retention deletes a job that has only failed with a parent, its key goes too, and the next run recreates it.
-- That is not so for a batch's job: its result would be out of order, and its batch reports the loss by failing.
local Auth = require('lib.auth')
local Batches = require('engine.store.batches')
local Records = require('engine.store.records')

local call = redis.call
local COMMITTED = '0' -- in place of a fence, for a job from an outbox
local SECRET_FIELD = 'secret'
local Filling = {}

-- Whether `fence` is that of the job's current run. A run that has lost its lease must not add to the batch, because
-- the queue may have cancelled the batch or forgotten its jobs since.
function Filling.is_current_run(ctx, job, fence)
  return job and job.fence == fence and Records.has_live_lease(ctx, job)
end

-- Returns the batch if the caller may fill it, or nil and an error. Returns neither for a batch that the caller cannot
-- see, because a filler may also create ordinary jobs on another queue.
local function check(ctx, batch_id, fence)
  ctx.has_wildcard = Auth.granted(ctx, '*')
  local batch = Batches.get_visible(ctx, batch_id)
  if not (batch and ctx.conductor and Auth.granted(ctx, batch.project)) then
    return nil
  end
  -- An outbox may send a job after the run that committed it has ended, even after the filler has completed.
  if fence == COMMITTED then
    return batch.filler and batch
  end
  if not Filling.is_current_run(ctx, batch.filler and Records.read(ctx, batch.filler), fence) then
    return nil, 'LEASE_EXPIRED'
  end
  return batch
end

-- Checks a new job's option `fill`, which is `<batch ID> <fence> <key>`. Returns a table with the batch's `filler` and
-- the `result` of an earlier create, if any. Otherwise returns what `check` does.
function Filling.find(ctx, option)
  local run, key = option:match('^(%S* %S*) (.*)')
  if not run then
    return nil, 'INVALID_ARGUMENT options'
  end
  if not (ctx.fill and ctx.fill.run == run) then
    local batch_id, fence = run:match('(%S*) (%S*)')
    local batch, problem = check(ctx, batch_id, fence)
    ctx.fill = { run = run, batch = batch, problem = problem }
  end
  local batch = ctx.fill.batch
  if not batch then
    return nil, ctx.fill.problem
  end
  local hash = Batches.fill_key(ctx, batch)
  return { batch_id = batch.id, filler = batch.filler, hash = hash, key = key, result = call('HGET', hash, key) }
end

-- Returns the secret of the filler's first run. An outbox derives its jobs' IDs from it, so that each run knows them in
-- advance, and nobody else can take or probe them.
function Filling.keep_secret(ctx, batch, secret)
  local hash = Batches.fill_key(ctx, batch)
  local earlier = call('HGET', hash, SECRET_FIELD)
  if not earlier then
    call('HSET', hash, SECRET_FIELD, secret)
  end
  return earlier or secret
end

function Filling.remember(entry, result)
  call('HSET', entry.hash, entry.key, result)
end

-- Lets retention find the entry of a new job that has parents, and is in no batch.
function Filling.mark(ctx, entry, job_id)
  call('HSET', ctx.prefix .. 'job:' .. job_id, 'fill_batch', entry.batch_id, 'fill_key', entry.key)
end

return Filling
