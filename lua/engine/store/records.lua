-- Reads the hash `job:<job ID>`. A field is stored only once it has a value.
--
-- `extended` marks a job that has any of the optional fields, so that plain jobs do not pay for reading them.
local Auth = require('lib.auth')
local Limits = require('limits')
local NUMBER = require('lib.codec').NUMBER

local OPTIONAL_FIELDS =
  { 'blocked_by', 'has_dependents', 'watchers', 'start_by', 'refunded', unpack(require('job_options').STORED) }
local tonumber = tonumber
local try_call = redis.pcall
local unpack = unpack
local Records = { NOT_RETRIED = 'not retried within its ttl_seconds' }

-- Returns the reply of a pcall that read a job. A key of the wrong type is a corrupt job. Any other error, such as an
-- ACL denial, is raised. On fakeredis the error is not a Lua string.
function Records.checked(reply)
  if reply and reply.err and not tostring(reply.err):find('WRONGTYPE', 1, true) then
    error(reply)
  end
  return reply
end

local function read_optional_fields(job)
  local values = redis.call('HMGET', job.key, unpack(OPTIONAL_FIELDS))
  for n = 1, #OPTIONAL_FIELDS do
    job[OPTIONAL_FIELDS[n]] = values[n]
  end
  job.extended = true
  job.priority = NUMBER[job.priority]
  job.group_limit = NUMBER[job.group_limit]
end

-- Returns the fields that a state change needs; unset ones are falsy. Returns nil for a missing or unreadable job.
function Records.read(ctx, job_id)
  local key = ctx.prefix .. 'job:' .. job_id
  local state, project, kind, last_event, bytes, owner, fence, lease_until, attempts, due_at, extended = unpack(
    try_call(
      'HMGET',
      key,
      'state',
      'project',
      'kind',
      'last_event',
      'bytes',
      'owner',
      'fence',
      'lease_until',
      'attempts',
      'due_at',
      'extended'
    )
  )
  if not (state and project and kind) then
    return nil
  end
  local job = {
    id = job_id,
    key = key,
    state = state,
    project = project,
    kind = kind,
    last_event = last_event or '',
    bytes = NUMBER[bytes] or 0,
    owner = owner,
    fence = fence,
    lease_until = lease_until,
    attempts = attempts,
  }
  if due_at then
    job.due_at = tonumber(due_at)
  end
  if extended then
    read_optional_fields(job)
  end
  return job
end

-- Like `read`, but also returns nil for a job outside the caller's grants.
function Records.read_visible(ctx, job_id)
  local job = Records.read(ctx, job_id)
  -- Dummy read, so that the response time does not reveal whether the job exists.
  if not job then
    redis.call('HMGET', ctx.profile_key, 'schema', 'offset')
  end
  return Auth.covers(ctx, job and job.project or '') and job or nil
end

function Records.has_live_lease(ctx, job)
  return job.state == 'claimed' and (tonumber(job.lease_until) or 0) > ctx.now
end

function Records.is_finished(job)
  return job.state == 'completed' or job.state == 'failed'
end

local function to_count(text)
  return text and NUMBER[text] or 0
end

-- A job has two counters. `attempts` counts every run, up to `max_attempts`. The one that job_claim reports is
-- `attempts` minus `refunded`, and ends at 5. With a `max_attempts` of 20, a job is therefore exhausted by its fifth
-- crash, but may report 19 errors before its last run.
--
-- Returns the value of `attempts` at which either counter is used up.
function Records.attempt_limit(max_attempts, refunded)
  if not max_attempts then
    return Limits.attempts
  end
  return math.min(NUMBER[max_attempts] or Limits.attempts, Limits.attempts + to_count(refunded))
end

function Records.has_attempts_left(job)
  return to_count(job.attempts) < Records.attempt_limit(job.max_attempts, job.refunded)
end

-- Whether an error that is reported now adds to `refunded`, and so does not count toward the limit of 5. An error that
-- comes after the lease has expired does count, because the job may already be exhausted.
function Records.refunds_error(ctx, job)
  return to_count(job.max_attempts) > Limits.attempts and Records.has_live_lease(ctx, job)
end

-- Whether a claimed job could run again after an error that is reported now.
function Records.can_retry(ctx, job)
  if Records.refunds_error(ctx, job) then
    return to_count(job.attempts) < to_count(job.max_attempts)
  end
  return Records.has_attempts_left(job)
end

function Records.is_exhausted(ctx, job)
  return not Records.is_finished(job) and not Records.has_live_lease(ctx, job) and not Records.has_attempts_left(job)
end

-- Whether a job is queued, or its lease has expired.
function Records.is_waiting(ctx, job)
  return job.state == 'queued' or job.state == 'claimed' and not Records.has_live_lease(ctx, job)
end

-- Returns the time from which a job fails instead of waiting for an attempt. Without attempts left it has none.
function Records.deadline(job)
  return job.start_by and Records.has_attempts_left(job) and tonumber(job.start_by)
end

-- Whether the job's `ttl_seconds` have ended by a time.
function Records.is_too_late(job, at)
  return job.start_by and (tonumber(job.start_by) or math.huge) <= at
end

function Records.is_overdue(ctx, job)
  return (Records.deadline(job) or math.huge) <= ctx.now and Records.is_waiting(ctx, job)
end

-- Returns the error for acting on a finished job.
function Records.finished_error(job)
  return redis.call('HEXISTS', job.key, 'cancelled') == 1 and 'JOB_ALREADY_TERMINAL cancelled' or 'JOB_ALREADY_TERMINAL'
end

-- Returns an error unless the caller holds the job's live lease, under this fence unless it is ''.
function Records.check_lease(ctx, job, fence)
  if Records.is_finished(job) then
    return Records.finished_error(job)
  end
  if job.state ~= 'claimed' then
    return 'JOB_NOT_CLAIMED'
  end
  if fence ~= '' and fence ~= job.fence then
    return 'LEASE_EXPIRED'
  end
  if job.owner ~= ctx.actor then
    return 'JOB_NOT_CLAIMED'
  end
  if not Records.has_live_lease(ctx, job) then
    return 'LEASE_EXPIRED'
  end
end

return Records
