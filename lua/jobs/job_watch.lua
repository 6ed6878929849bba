-- Registers a listener to be notified when a job ends (see result_waiters.lua).
-- Flags:     allow-oom
-- Arguments: job ID, listener
-- Reply:     'unchanged', because a registration is safe to lose; ms after which to read the job even if not notified
-- Errors:    INVALID_ARGUMENT, JOB_NOT_FOUND
-- Cost:      O(1), plus one bounded step for a blocked or overdue job
-- Retry:     harmless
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
local MAX_LISTENER_LENGTH = 32
local UNREGISTERED_POLL_MS = 500
local BLOCKED_POLL_MS = 3000

return Script.tool(
  Index.buffered(function(ctx, job_id, listener)
    if #listener > MAX_LISTENER_LENGTH or not listener:find('^%S+$') then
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
    if Records.is_overdue(ctx, view) then -- it need not wait for other overdue jobs
      Deadlines.enforce(ctx, job_id)
      Cascade.step(ctx)
      return { 'unchanged', 0 }
    end

    local poll_ms = ResultWaiters.add(Records.read(ctx, job_id), listener) and Limits.wait_poll or UNREGISTERED_POLL_MS
    if view.status == 'blocked' then -- there may be no worker left to pass on the failure of a dependency
      Cascade.advance(ctx)
      poll_ms = Timers.pending(ctx) and 0 or math.min(poll_ms, BLOCKED_POLL_MS)
    elseif not Records.has_attempts_left(view) then -- no script runs when a lease expires
      poll_ms = math.min(poll_ms, view.lease_until - ctx.now)
    end
    local deadline = Records.deadline(view) or math.huge
    if view.status == 'claimed' then -- a running job fails only once it is waiting again
      deadline = math.max(deadline, tonumber(view.lease_until))
    end
    return { 'unchanged', math.min(poll_ms, deadline - ctx.now) }
  end),
  { while_paused = true }
)
