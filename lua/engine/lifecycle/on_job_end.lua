-- Lets optional features react when a job ends. To keep plain jobs cheap, callers skip this module unless the job has
-- optional fields (see `extended` in records.lua), is in a batch, or is damaged.
local BatchCounts = require('engine.lifecycle.batch_counts')
local Dependencies = require('engine.store.dependencies')
local ResultWaiters = require('engine.scheduling.result_waiters')
local Stopping = require('engine.store.stopping')
local Unique = require('engine.store.unique')

local OnJobEnd = {}

-- Runs after a job has become 'completed', 'failed', 'exhausted' or 'damaged'. A job can end more than once: an
-- exhausted one can still be completed or cancelled. A damaged job may have no fields but `id` and `key`.
-- The batch and the dependents of a job that is still stopping go on waiting, until `OnJobEnd.stopped`.
function OnJobEnd.run(ctx, job, status)
  local stops_at = status == 'failed' and (job.batch_id or job.has_dependents) and Stopping.ends_at(ctx, job.id)
  if job.batch_id then
    if stops_at then
      BatchCounts.job_stopping(ctx, job, stops_at)
    end
    BatchCounts.job_ended(ctx, job, status)
  end
  if job.has_dependents and not stops_at or status == 'damaged' then
    Dependencies.parent_ended(ctx, job.id, status)
  end
  if job.unique_key then
    Unique.free(ctx, job)
  end
  if job.watchers then
    ResultWaiters.notify(ctx, job)
  end
end

-- Runs when a failed job is no longer stopping (see stopping.lua).
function OnJobEnd.stopped(ctx, job)
  if job.batch_id then
    BatchCounts.job_stopped(ctx, job)
  end
  if job.has_dependents then
    Dependencies.parent_ended(ctx, job.id, 'failed')
  end
end

return OnJobEnd
