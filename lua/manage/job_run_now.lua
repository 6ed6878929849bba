-- Ends the delays of a waiting job and of its group. If there is neither, frees the slots that cancelled jobs hold in
-- its group. A token must be a conductor's.
-- Flags:     allow-oom
-- Arguments: job ID; optionally the event that must still be the job's last ('0' for any). With an event, a job
--            that has become due by itself is left as it is, and no slot is freed.
-- Reply:     effect
-- Errors:    DENIED, JOB_NOT_FOUND, JOB_CHANGED, JOB_NOT_DELAYED
-- Cost:      O(log N), and one step of unblocking the group's kinds
-- Retry:     returns the first result
local Blockers = require('engine.views.blockers')
local Events = require('lib.events')
local Groups = require('engine.scheduling.groups')
local Idempotency = require('lib.idempotency')
local Index = require('engine.lifecycle.index')
local Records = require('engine.store.records')
local Script = require('entry.script')
local Transitions = require('engine.lifecycle.transitions')
local Views = require('engine.views.views')

local WAITING = { queued = true, delayed = true, retrying = true, blocked = true, expired = true }

-- The event belongs to the profile, because the job does not change: it keeps its state and its place in the group.
local function resume_group(ctx, job, resume)
  Events.record_for_profile(ctx, 'profile.group_resumed', { project = job.project, group = job.group, reason = job.id })
  resume(ctx, job.project, job.group)
end

return Script.operator(
  Index.buffered(function(ctx, job_id, event)
    if not ctx.conductor then
      return nil, 'DENIED role'
    end
    if ctx.replay then
      return { 'replayed' }
    end
    local job = Records.read_visible(ctx, job_id)
    if not job then
      return nil, 'JOB_NOT_FOUND'
    end
    local is_guarded = event and event ~= '0'
    if is_guarded and event ~= job.last_event then
      return nil, 'JOB_CHANGED'
    end
    local status = Views.job(ctx, job_id).status
    local is_group_delayed = WAITING[status] and Blockers.group_delay_end(ctx, job)
    local has_timer = status == 'delayed' or status == 'retrying'
    local is_delayed = has_timer or is_group_delayed
    if is_guarded and status == 'queued' and not is_delayed then
      return { 'unchanged' }
    end
    local is_held = not is_delayed
      and WAITING[status]
      and job.group
      and Groups.has_stopping(ctx, job.project, job.group)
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
      Transitions.expedite(ctx, job)
    end
    -- A blocked job has no timer yet. Queueing it again would hide a parent's failure that has yet to reach it.
    if status == 'blocked' then
      redis.call('HDEL', job.key, 'due_at')
    end
    Idempotency.store(ctx, '')
    return { 'written' }
  end),
  { tokens = true }
)
