-- Tracks unique keys: `unique:<project>:<kind>` maps each `unique_key` to the unfinished job that holds it.
--
-- A job whose `unique_until` is 'started' holds its key only until its first claim. That claim writes nothing here: the
-- entry stays until a newer job replaces it, or the job ends.
local Queues = require('engine.store.queues')
local Records = require('engine.store.records')

local call = redis.call
local Unique = {}

local function index_key(ctx, project, kind)
  return Queues.key(ctx, 'unique', Queues.get(ctx, project, kind))
end

-- Whether a job should hold a unique key, assuming that it has not ended. With `unique_until` 'started', it gives up
-- the key at its first claim, which is when it gets a fence.
function Unique.holds_key(job)
  return job.unique_key and not (job.unique_until == 'started' and job.fence)
end

-- Returns the ID of the job that holds a unique key, if any. Checks the index entry against the job's hash, because the
-- entry may be stale. For example, no script runs to free the key when a job's last lease expires or its `ttl_seconds`
-- run out.
function Unique.holder(ctx, project, kind, unique_key)
  local job_id = call('HGET', index_key(ctx, project, kind), unique_key)
  local job = job_id and Records.read(ctx, job_id)
  return job
    and job.project == project
    and job.kind == kind
    and job.unique_key == unique_key
    and Unique.holds_key(job)
    and not (Records.is_finished(job) or Records.is_exhausted(ctx, job) or Records.is_overdue(ctx, job))
    and job_id
end

function Unique.take(ctx, queue, job_id, unique_key)
  call('HSET', Queues.key(ctx, 'unique', queue), unique_key, job_id)
end

-- Frees the key of a job that has ended, unless a newer job already has it.
function Unique.free(ctx, job)
  local key = index_key(ctx, job.project, job.kind)
  if call('HGET', key, job.unique_key) == job.id then
    call('HDEL', key, job.unique_key)
  end
end

return Unique
