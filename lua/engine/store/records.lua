-- Reads the hash `job:<job ID>`. A job's payload, errors, result and output have keys of their own.
--
-- The fields of a job's hash, by when they are written. Times are in milliseconds since the epoch, by the server's
-- clock. A flag is '1' or absent. A requeue is the manual retry of a failed or exhausted job. A job "returns to the
-- queue" when it is released, deferred or requeued, or when job_run_now or a schedule's tick ends its delay early.
--
-- Always present
--   state                 'queued', 'claimed', 'completed' or 'failed'. It stays 'claimed' when the lease expires
--   project, kind         the queue that the job belongs to
--   created_at            the time of its creation
--   last_event            the number of its latest event in the history
--   bytes                 the total size in bytes of its payload, stored errors, values and result
-- Written at creation. Stored jobs of version 1.x lack it
--   enqueued              a flag: an extension or a schedule made the job, and not the tool job_create
-- Written at creation, if given. All but the last three are in JobOptions.STORED, from contract/options.py
--   priority              from -100 to 100; higher goes first. Absent means 0. job_prioritize can change it
--   max_attempts          how many runs the job may have. Absent means 5, but a worker's claim may then set it
--   group, group_limit    its concurrency group, and how many jobs of that group may run at once. They are stored
--                         together. A release or a deferral can also set them
--   unique_key            the key that prevents duplicates (see unique.lua). The field stays after the key is freed
--   unique_until          'started' if the first claim frees that key. Absent means 'finished'
--   label                 text that says what the job does. In reports, failures are grouped by this text
--   after, after_any      the IDs, separated by spaces, of the parents that must first complete (`after`), or
--                         end in any way (`after_any`). A requeue that ignores failed parents moves them to the latter
--   lane_id               the ID of its lane
--   batch_id              the ID of its batch, which retention may have deleted. It does not need `extended`
--   trace                 the producer's trace context, URL-encoded
-- Written at creation by a batch's filler, if the job waits for parents and is in no batch (see filling.lua)
--   fill_batch, fill_key  the ID of the filler's batch, and the job's key in that batch's `batch_fill`
-- Written at creation by a schedule. They need `attempts`, like `trace`
--   tick, tick_zone       the scheduled time that the job is for, and the name of the schedule's time zone
-- Written while it waits
--   due_at                the time at which its delay ends, if it has one. Deleted when the job joins its ready
--                         or group queue or finishes, and by job_run_now. But a job that finishes during the delay
--                         before its first claim keeps the field, so that a requeue does not start the job early
--   retrying              a flag: the delay follows a release, and so is a retry's backoff. Deleted with `due_at`
--   ready_at              the time at which its delay, its lease or its wait for parents last ran out. Absent until a
--                         script has handled such an end, and deleted when the job returns to the queue
--   start_by              the time at which its `ttl_seconds` end. Absent without that option. It is '' once a retry,
--                         the deferral of started work, or an upgrade has lifted the deadline
--   waiting_since         the time at which it first waited for a message in `waiting_for`. Present only while it is
--                         delayed for them (see inbox.lua)
--   blocked_by            the IDs, separated by spaces, of the parents that it still waits for. Absent if none is left
-- Written by a claim. A finished job keeps them
--   owner, holder         the client ID and the process that made the claim. Absent before the first claim, and deleted
--                         when the job returns to the queue, but not when the lease expires
--   fence                 the latest claim's fencing token: its time, or the previous fence plus 1 if that is higher.
--                         Absent only if the job has never been claimed
--   lease_until           the time at which the lease ends; a renewal moves it. Absent whenever `owner` is, and once
--                         timers.lua has handled the lease's expiry
--   attempts              the number of runs. A claim adds 1, a deferral subtracts 1, and a requeue resets it to 0.
--                         A step with which a retry gets further sets it to 1, and deletes `refunded`.
--                         Before the first claim it is absent or 0; see the shortcuts below
--   expiries              how many expired leases a claim has taken over. Absent means 0; a requeue deletes it
-- Written during or after a run
--   progress              `<fence> <fraction> <message>`, the latest progress report. Absent until the first
--   renewal               `<fence> <length in ms>` of the lease's latest renewal. Absent until the first. Like
--                         `progress`, it is never deleted, but is ignored once the job has another fence
--   batches               the IDs of the newest batches that it has created, newest first, each followed by a space. A
--                         retry from the start deletes it
--   log                   'whole', or 'trimmed' once some of the job's output was deleted. Absent if none was stored
--   attempt_log           a line of JSON per earlier attempt (see attempts.lua). Absent until an attempt is followed by
--                         a release, a requeue or a takeover
--   refunded              how many of `attempts` do not count toward the limit of 5 (see `attempt_limit`). A release
--                         adds 1 if it reports an error under a live lease, and `max_attempts` is over 5. A deferral
--                         does not set it, but lowers `attempts` itself. Absent means 0; a requeue deletes it
-- Written once it has values (see values.lua) or waits (see waits.lua)
--   value_bytes           their size, which is part of `bytes`
--   state_event           `<a> <b>`: while `last_event` is still b, the job's last change of state was event a
--   messaged              the fence of the latest claim during which a message arrived, or its batch ended
--   waiting_for           `<fence> <names>`: the messages that this claim asked for in vain, one name a line
--   waiting_for_batch     `<fence> <batch ID>`: the batch that this claim found unfinished
--   received_twice        the fence of the latest claim whose command asked for a message that it already had
-- Written when it finishes, and deleted by a requeue
--   result_ref            the caller's reference to the outcome. Absent if none was given
--   reason                text that says why the job ended, from the caller or the engine. Absent if none was given
--   cancelled             a flag: the job was failed by job_cancel
--   cancelled_by          who cancelled it, so that its batches can name them. Absent without `has_dependents`
--   stop_unreported       a flag: it was cancelled while it ran. Deleted when its holder reports the stop, however late
-- Written at any time
--   changed_at            the time at which it was last claimed, returned to the queue or finished. Absent until then
--   has_dependents        a flag: another job has named this one in `after` or `after_any`. Never deleted
--   reviving              present while the job's retry has dependents left to requeue (see dependencies.lua)
--   revived               a flag: the retry of a parent requeued the job. A retry of the job itself deletes it
--   start                 the newest event's number at its latest retry from the start. Absent before the first
--   spared                which of its batch's `cancellations` was in force when a retry named the job
--   watchers              the listener IDs of the clients that wait for its end, each followed by a space. Absent until
--                         a client waits, and '' once they have been notified
--   extended              a flag: the job has at least one of OPTIONAL_FIELDS. Never deleted
--
-- Two shortcuts save an HMGET for the usual job, which has no options and runs once:
--
-- 1. `Records.read` reads OPTIONAL_FIELDS only if the job has `extended`. So code that stores one of those fields must
--    make sure that `extended` is set.
-- 2. A claim reads the RARE_FIELDS of leases.lua only if the job has `attempts`. So a job that is created with
--    `max_attempts`, `trace`, `start_by`, `tick` or `lane_id` gets an `attempts` of 0. `watchers` needs no such care: a
--    claim uses it only on the last attempt, and such a job has either been claimed before or has `max_attempts`.
--
-- `extended` and `attempts` are independent. A new job with only `priority` has `extended`, one with only `trace` has
-- `attempts`, and one with `max_attempts` has both. If code forgets to set either, the fields that depend on it are
-- silently ignored.
local Auth = require('lib.auth')
local Limits = require('limits')
local NUMBER = require('lib.codec').NUMBER

local OPTIONAL_FIELDS = {
  'blocked_by',
  'has_dependents',
  'watchers',
  'start_by',
  'refunded',
  'value_bytes',
  'state_event',
  'messaged',
  'waiting_for',
  'waiting_for_batch',
  'waiting_since',
  'received_twice',
  'start',
  unpack(require('job_options').STORED),
}
local tonumber = tonumber
local try_call = redis.pcall
local unpack = unpack
local Records = {
  NOT_STARTED = 'not started within its ttl_seconds',
  NOT_RETRIED = 'not retried within its ttl_seconds',
}

-- Checks the reply of a `redis.pcall` that read a job, and returns it. WRONGTYPE is let through, so that the caller can
-- treat the job as corrupt. Any other error, such as an ACL denial, is raised. `tostring` is for fakeredis, whose
-- errors are not Lua strings.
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
  local state, project, kind, last_event, bytes, owner, fence, lease_until, attempts, due_at, batch_id, extended =
    unpack(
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
        'batch_id',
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
  if batch_id then
    job.batch_id = batch_id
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
  return job.state == 'claimed' and (job.lease_until and NUMBER[job.lease_until] or 0) > ctx.now
end

function Records.is_finished(job)
  return job.state == 'completed' or job.state == 'failed'
end

-- Returns the number of the job's last event, not counting those of its values and messages.
function Records.state_event(job)
  local event, last_event = (job.state_event or ''):match('^(%d+) (%d+)$')
  return last_event == job.last_event and event or job.last_event
end

local function to_count(text)
  return text and NUMBER[text] or 0
end

-- Returns the value of `attempts` at which a job has no runs left. Two limits apply, and the lower one wins:
--
-- 1. `attempts`, which counts the job's runs, may reach `max_attempts`.
-- 2. `attempts` minus `refunded` may reach 5. This difference is the number that job_claim reports.
--
-- If `max_attempts` is over 5, an error that is reported before the lease expires adds 1 to `refunded`, and a crash
-- does not. So with a `max_attempts` of 20, a job is exhausted after 20 runs or 5 crashes, whichever comes first.
function Records.attempt_limit(max_attempts, refunded)
  if not max_attempts then
    return Limits.attempts
  end
  return math.min(NUMBER[max_attempts] or Limits.attempts, Limits.attempts + to_count(refunded))
end

function Records.has_attempts_left(job)
  local limit = job.max_attempts and Records.attempt_limit(job.max_attempts, job.refunded) or Limits.attempts
  return to_count(job.attempts) < limit
end

-- Whether an error that is reported now adds 1 to `refunded`, so that this run does not count toward the limit of 5
-- attempts (see `attempt_limit`). There is no refund once the lease has expired, because the job may already be
-- exhausted.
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

-- Returns the time at which a waiting job fails because its `ttl_seconds` end. Returns a false value if the job has no
-- such deadline, or no attempts left.
function Records.deadline(job)
  return job.start_by and Records.has_attempts_left(job) and tonumber(job.start_by)
end

-- Whether the job's deadline, which comes from its `ttl_seconds`, is at or before the time `at`.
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

-- Returns an error unless the caller holds the job's live lease. `fence` must match the job's, or be '' for any.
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
