-- Keeps a job that crashes workers from using up the attempts of the jobs that run beside it.
--
-- A suspect is a job whose lease has expired at least twice, so it may be crashing its workers. A worker runs one
-- suspect at a time, beside its ordinary jobs. After two crashes, the faulty job and the jobs that ran beside it are
-- all suspects, so they run separately. As an exception, once a suspect has run for five minutes, the next may start.
--
-- A worker sends `suspect_delay` with each claim. 0 means that it may start a suspect. Any other value is the number of
-- seconds by which to defer suspects. With a value of 5, three suspects become due after 5.1, 5.2 and 5.3 seconds. A
-- suspect is not delayed if an idle worker that runs no suspect can take it.
--
-- The claim script defers suspects itself. If the worker had to claim them and then defer them, a crash between those
-- two calls would cost each suspect an attempt.
-- A claim without `suspect_delay`, such as job_claim, takes suspects like any other job.
local Limits = require('limits')
local NUMBER = require('lib.codec').NUMBER
local IdleWorkers = require('engine.scheduling.idle_workers')
local Queues = require('engine.store.queues')
local Records = require('engine.store.records')
local Transitions = require('engine.lifecycle.transitions')

-- Each further suspect that a call defers is delayed by this much more, so that they become due one at a time.
local SPACING_MS = 100
local REASON = 'its lease has expired twice, and the worker is running another such job'
local Suspects = {}

-- Returns whether the caller may take a job whose lease has expired `expiries` times. If not, adds the job to
-- `chunk.suspects`, for `Suspects.defer`.
function Suspects.admit(chunk, job_id, expiries)
  local spec = chunk.spec
  if not spec.suspect_delay or (NUMBER[expiries] or 0) < Limits.expiries then
    return true
  end
  if spec.suspect_delay == 0 then
    spec.suspect_delay = 1 -- the caller now has a suspect
    return true
  end
  chunk.suspects = chunk.suspects or {}
  table.insert(chunk.suspects, job_id)
  return false
end

-- Defers the jobs that `Suspects.admit` refused, and returns the longest delay in milliseconds. Call this only after
-- the claim has finished taking jobs for the free slots. If called earlier, the claim could pick up a suspect that was
-- just put back in the queue.
function Suspects.defer(ctx, chunk)
  local delay_ms = chunk.spec.suspect_delay * 1000
  local longest_ms = 0
  for n, job_id in ipairs(chunk.suspects) do
    local job = Records.read(ctx, job_id)
    local queue = Queues.get(ctx, job.project, job.kind)
    local options = { reason = REASON }
    if IdleWorkers.wake(ctx, queue, 1, 'suspect') == 0 then
      longest_ms = delay_ms + n * SPACING_MS
      options.due_at = ctx.now + longest_ms
    end
    local wakeups = queue.wakeups
    Transitions.defer(ctx, job, options)
    -- Cancel any wake-up that deferring the job has asked for. It could go to the caller, which cannot take this job.
    queue.wakeups = wakeups
  end
  return longest_ms
end

return Suspects
