-- A suspect is a job whose lease has expired twice, so it may be what kills its workers. A worker runs one at a time.
--
-- A claim defers any further suspect that it meets, in the same call. Had the job reached the worker, a crash could
-- have cost it another attempt. It goes to an idle worker that has no suspect, or else waits for `suspect_delay`.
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
