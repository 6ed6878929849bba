-- Registers a listener to be notified when a job ends (see result_waiters.lua). Registers nothing if the job has ended,
-- is overdue or has too many listeners, or if the profile is paused.
-- Flags:     allow-oom
-- Arguments: job ID, listener
-- Reply:     'unchanged' (a registration need not be durable); how many ms the caller should wait for a notification
--            before it reads the job again
-- Errors:    INVALID_ARGUMENT, JOB_NOT_FOUND
-- Cost:      O(1), plus one bounded step for a blocked or overdue job
-- Retry:     runs again, which is harmless
local Cascade = require('engine.lifecycle.cascade')
local Deadlines = require('engine.lifecycle.deadlines')
local Index = require('engine.lifecycle.index')
local Limits = require('limits')
local Records = require('engine.store.records')
local ResultWaiters = require('engine.scheduling.result_waiters')
local Script = require('entry.script')
local Timers = require('engine.lifecycle.timers')
local Views = require('engine.views.views')

local ENDED = { completed = true, failed = true, exhausted = true, damaged = true }
local UNREGISTERED_POLL_MS = 500
local BLOCKED_POLL_MS = 3000

return Script.tool(
  Index.buffered(function(ctx, job_id, listener)
    if not ResultWaiters.is_listener(listener) then
      return nil, 'INVALID_ARGUMENT waiter'
    end
    local view = Views.job(ctx, job_id)
    if not view then
      return nil, 'JOB_NOT_FOUND'
    end
    if ENDED[view.status] then
      return { 'unchanged', 0 }
    end
    if ctx.controls and ctx.controls.paused then
      return { 'unchanged', UNREGISTERED_POLL_MS }
    end
    -- If the job's `ttl_seconds` have ended, fail it now. `Cascade.step` fails only a limited number of overdue jobs,
    -- and might not reach this one.
    if Records.is_overdue(ctx, view) then
      Deadlines.enforce(ctx, job_id)
      Cascade.step(ctx)
      return { 'unchanged', 0 }
    end

    local is_registered = ResultWaiters.add(Records.read(ctx, job_id), listener, 'extended', '1')
    local poll_ms = is_registered and Limits.wait_poll or UNREGISTERED_POLL_MS
    if view.status == 'blocked' then
      -- Fail or unblock the jobs whose parents have ended. Claims normally do this, but there may be no worker left.
      Cascade.advance(ctx)
      poll_ms = Timers.pending(ctx) and 0 or math.min(poll_ms, BLOCKED_POLL_MS)
    elseif not Records.has_attempts_left(view) then
      -- The job is on its last attempt, so have the caller poll by the time the lease expires. The job is then
      -- exhausted, but the expiry itself runs no script that could notify the listener.
      poll_ms = math.min(poll_ms, view.lease_until - ctx.now)
    end
    local deadline = Records.deadline(view) or math.huge
    -- A deadline does not fail a running job, so do not poll for the deadline before the lease expires.
    if view.status == 'claimed' then
      deadline = math.max(deadline, tonumber(view.lease_until))
    end
    return { 'unchanged', math.min(poll_ms, deadline - ctx.now) }
  end),
  { while_paused = true }
)
