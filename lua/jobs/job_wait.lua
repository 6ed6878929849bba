-- Tells a job under a live lease how a batch that it has opened has ended, or else begins its wait (see waits.lua). The
-- caller then defers a job that must wait.
-- Flags:     allow-oom
-- Arguments: job ID, fence, batch ID
-- Reply:     effect (such as 'written'); 'completed', 'failed' or 'waiting'
-- Errors:    INVALID_ARGUMENT, JOB_NOT_FOUND, JOB_ALREADY_TERMINAL, JOB_NOT_CLAIMED, LEASE_EXPIRED
-- Cost:      O(log N), and the bounded search of cycles.lua
-- Retry:     runs again
local Batches = require('engine.store.batches')
local Guards = require('entry.guards')
local Index = require('engine.lifecycle.index')
local Script = require('entry.script')
local Waits = require('engine.lifecycle.waits')

return Script.tool(Index.buffered(function(ctx, job_id, fence, batch_id)
  if fence == '' then
    return nil, 'INVALID_ARGUMENT unfenced'
  end
  local job, problem = Guards.read_leased_job(ctx, job_id, fence)
  if not job then
    return nil, problem
  end
  local status, refusal = Waits.for_batch(ctx, job, (Batches.get_visible(ctx, batch_id)))
  return status and { status == 'completed' and 'unchanged' or 'written', status }, refusal
end))
