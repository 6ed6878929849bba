-- A suspect is a job whose lease has expired twice, so it may be what kills its workers. A worker runs one at a time,
-- beside its ordinary jobs. A job that crashes workers therefore costs a healthy one two attempts at most: after that,
-- both are suspects, and a worker starts one of them only if the other has not started there in the last five minutes.
--
-- A worker's claim spec has `suspect_delay`: 0 if it may start a suspect, or else the seconds for which to defer one.
-- The script defers the surplus suspects itself, because a crash could cost them an attempt once the worker has them.
-- With a delay of 5, three suspects come back after 5.1, 5.2 and 5.3 seconds. One that an idle worker without a suspect
-- can take is not delayed. A plain claim has no `suspect_delay`, and takes suspects like any other job.
local Limits = require('limits')
local NUMBER = require('lib.codec').NUMBER
local IdleWorkers = require('engine.scheduling.idle_workers')
local Queues = require('engine.store.queues')
local Records = require('engine.store.records')
local Transitions = require('engine.lifecycle.transitions')

local SPACING_MS = 100 -- between the delays of one call, so that short jobs come back one by one
local REASON = 'its lease has expired twice, and the worker is running another such job'
local Suspects = {}

-- Returns whether the caller may have a job with so many expired leases. If not, lists the job for `defer`.
function Suspects.admit(batch, job_id, expiries)
  local spec = batch.spec
  if not spec.suspect_delay or (NUMBER[expiries] or 0) < Limits.expiries then
    return true
  end
  if spec.suspect_delay == 0 then
    spec.suspect_delay = 1 -- the caller now has a suspect
    return true
  end
  batch.suspects = batch.suspects or {}
  table.insert(batch.suspects, job_id)
  return false
end

-- Defers the jobs that were not admitted. Call it after the claim, which would otherwise meet them again.
-- Returns the longest delay in milliseconds.
function Suspects.defer(ctx, batch)
  local delay_ms = batch.spec.suspect_delay * 1000
  local longest_ms = 0
  for n, job_id in ipairs(batch.suspects) do
    local job = Records.read(ctx, job_id)
    local queue = Queues.get(ctx, job.project, job.kind)
    local options = { reason = REASON }
    if IdleWorkers.wake(ctx, queue, 1, 'suspect') == 0 then
      longest_ms = delay_ms + n * SPACING_MS
      options.due_at = ctx.now + longest_ms
    end
    local wakeups = queue.wakeups
    Transitions.defer(ctx, job, options)
    queue.wakeups = wakeups -- the usual wake-up could go to the caller
  end
  return longest_ms
end

return Suspects
