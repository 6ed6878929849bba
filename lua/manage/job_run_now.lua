-- Ends the delays of a waiting job and of its group. If neither is delayed, frees the group's concurrency slots that
-- cancelled jobs still hold. For a job that is blocked by its parents, the call fails unless the group has a delay or
-- such slots. A caller that uses a token must be a conductor.
-- Flags:     allow-oom
-- Arguments: job ID; optionally the expected number of the job's last event ('0' for any). If a number other than '0'
--            is given, the call does nothing for a job whose status is already 'queued', unless its group is delayed.
-- Reply:     effect (such as 'written')
-- Errors:    DENIED, JOB_NOT_FOUND, JOB_CHANGED, JOB_NOT_DELAYED
-- Cost:      O(log N), and one step of unblocking the group's kinds
-- Retry:     returns the first result if that call replied 'written'; otherwise runs again
local Blockers = require('engine.views.blockers')
local Events = require('lib.events')
local Groups = require('engine.scheduling.groups')
local Guards = require('entry.guards')
local Idempotency = require('lib.idempotency')
local Index = require('engine.lifecycle.index')
local Script = require('entry.script')
local Stopping = require('engine.store.stopping')
local Transitions = require('engine.lifecycle.transitions')
local Views = require('engine.views.views')

local WAITING = { queued = true, delayed = true, retrying = true, blocked = true, expired = true }

-- Calls `resume` on the job's group, and records an event. The event is recorded for the profile, because resuming the
-- group does not change the job. The job keeps its state and its place in the group.
local function resume_group(ctx, job, resume)
  Events.record_for_profile(ctx, 'profile.group_resumed', { project = job.project, group = job.group, reason = job.id })
  resume(ctx, job.project, job.group)
end

local function run_now(ctx, job, event)
  if Guards.has_changed_since(job, event) then
    return nil, 'JOB_CHANGED'
  end
  local status = Views.job(ctx, job.id).status
  local is_group_delayed = WAITING[status] and Blockers.group_delay_end(ctx, job)
  local has_timer = status == 'delayed' or status == 'retrying'
  local is_delayed = has_timer or is_group_delayed
  local is_guarded = event and event ~= '0'
  if is_guarded and status == 'queued' and not is_delayed then
    return { 'unchanged' }
  end
  local is_held = not is_delayed and WAITING[status] and job.group and Groups.has_stopping(ctx, job.project, job.group)
  if not (is_delayed or is_held) then
    return nil, 'JOB_NOT_DELAYED'
  end

  if is_group_delayed then
    resume_group(ctx, job, Groups.end_delay)
  end
  if is_held then
    resume_group(ctx, job, Groups.drop_stopping)
  end
  if has_timer then
    Stopping.remove(ctx, job.id) -- the delay may be that of a retry whose cancelled run has not reported its stop
    Transitions.expedite(ctx, job)
  end
  -- A job that is blocked by its parents has no timer yet, so just delete its `due_at`. Do not use
  -- `Transitions.expedite`, which would register the job with its parents again. If a parent has just failed, the job
  -- would then stay blocked, because cascade.lua skips the dependents that were registered after the failure.
  if status == 'blocked' then
    redis.call('HDEL', job.key, 'due_at')
  end
  Idempotency.store(ctx, '')
  return { 'written' }
end

return Script.operator(Index.buffered(Guards.job_action(run_now)), { tokens = true })
