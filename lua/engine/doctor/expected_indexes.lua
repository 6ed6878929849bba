-- Works out which index entries should exist for a record, such as a job or a lane. checks.lua verifies them.
--
-- Each exported function gets a record's fields, with its `id` and `key`. It calls add(collection, key, member, value)
-- for each expected entry (see findings.lua). If the record is unusable, the function returns the reason instead.
local Batches = require('engine.store.batches')
local Dependencies = require('engine.store.dependencies')
local Events = require('lib.events')
local Failures = require('engine.store.failures')
local Findings = require('engine.doctor.findings')
local Finished = require('engine.store.finished')
local Groups = require('engine.scheduling.groups')
local History = require('lib.history')
local Inbox = require('engine.store.inbox')
local Index = require('engine.lifecycle.index')
local JobOptions = require('job_options')
local Lanes = require('lib.lanes')
local Queues = require('engine.store.queues')
local Records = require('engine.store.records')
local Results = require('engine.store.results')
local Stopping = require('engine.store.stopping')
local Unique = require('engine.store.unique')
local Values = require('engine.store.values')

local call = redis.call
local HASH = Findings.HASH
local SET = Findings.SET
local ZSET = Findings.ZSET
local MAX_EVENTS_FOLLOWED = 100
local REQUIRED_FIELDS = { 'state', 'project', 'kind', 'last_event', 'bytes', 'created_at' }
local NUMBER_FIELDS = {
  'last_event',
  'bytes',
  'created_at',
  'changed_at',
  'attempts',
  'refunded',
  'fence',
  'due_at',
  'ready_at',
  'expiries',
  'value_bytes',
  'waiting_since',
}
local SIGNED = {}
for _, name in ipairs(JobOptions.STORED) do
  local measure, minimum = unpack(JobOptions.RULES[name])
  if measure == 'number' then
    NUMBER_FIELDS[#NUMBER_FIELDS + 1] = name
  end
  SIGNED[name] = minimum < 0
end
local ExpectedIndexes = {}

-- Follows a record's events backwards, for at most MAX_EVENTS_FOLLOWED steps or until one has been trimmed. Returns the
-- earliest event number found, and whether that event is known to have created the record.
local function earliest_event(ctx, record)
  local number = tonumber(record.last_event or '') or 0
  for _ = 1, MAX_EVENTS_FOLLOWED do
    local event = History.get(ctx, number)
    if not event then
      break
    end
    if not event.prev then
      return number, true
    end
    number = event.prev
  end
  return number, false
end

-- Adds the entry that `record` should have in the sorted set `name`, and returns its score. The score is the number of
-- the event that created the record. If that event cannot be found, the score is the number of the record's earliest
-- known event, or the stored score if that is positive and lower.
local function add_to_listing(ctx, record, add, name)
  local key = ctx.prefix .. name
  local score, is_creation = earliest_event(ctx, record)
  local stored = not is_creation and tonumber(call('ZSCORE', key, record.id))
  if stored and stored > 0 and stored <= score then
    score = stored
  end
  add(ZSET, key, record.id, score)
  return score
end

-- Returns the size that a job's values count as, or nil if their key has the wrong type.
local function measure_values(ctx, job)
  local key = Values.key(ctx, job.id)
  local fields = Records.checked(redis.pcall('HKEYS', key))
  local bytes = 0
  for _, field in ipairs(fields) do
    bytes = bytes + Values.charge(field, call('HSTRLEN', key, field))
  end
  return not fields.err and bytes or nil
end

local function validate_job(ctx, job)
  for _, field in ipairs(REQUIRED_FIELDS) do
    if not job[field] then
      return field .. ' is missing'
    end
  end
  for _, field in ipairs(NUMBER_FIELDS) do
    local value = job[field] or '0'
    local pattern = SIGNED[field] and '^-?%d+$' or '^%d+$'
    if #value > 15 or not value:find(pattern) then
      return field .. ' is not a valid number'
    end
  end
  if job.refunded and tonumber(job.refunded) > tonumber(job.attempts or '0') then
    return 'refunded exceeds attempts'
  end
  local start_by = job.start_by or ''
  if #start_by > 15 or start_by:find('%D') then
    return 'start_by is not a valid number'
  end
  if not (job.state == 'queued' or job.state == 'claimed' or Records.is_finished(job)) then
    return 'invalid state'
  end
  local payload = ctx.prefix .. 'payload:' .. job.id
  if call('EXISTS', payload) == 0 then
    return 'its payload is missing'
  end
  local _, error_bytes = Failures.read(ctx, job.id)
  local result_bytes = job.state == 'completed' and tonumber(redis.pcall('STRLEN', Results.key(ctx, job.id))) or 0
  local value_bytes = measure_values(ctx, job)
  if value_bytes ~= tonumber(job.value_bytes or '0') then
    return 'its values do not have the recorded size'
  end
  local bytes = call('STRLEN', payload) + error_bytes + value_bytes + result_bytes
  if bytes ~= tonumber(job.bytes) then
    return 'its payload, errors and result do not have the recorded size'
  end
end

-- Returns the time at which a job's lease ends, normally its `lease_until`. If the job's score in `index` is later and
-- still in the future, returns that score instead. A repair must not shorten a live lease, because a second worker
-- could then claim the job.
local function lease_end(ctx, job, index)
  local stored = tonumber(job.lease_until)
  local indexed = tonumber(call('ZSCORE', index, job.id)) or 0
  return indexed > math.max(ctx.now, stored or 0) and indexed or stored
end

-- Adds the entry that a waiting job should have in the ready queue, or in its group's queue if it has a group. The job
-- keeps its current position. If the stored entry is missing or has an invalid score, the position is the number of the
-- job's last event, so that repaired jobs queue in the order of their last change.
local function add_waiting(ctx, job, add, queue)
  local key = job.group and Groups.queue_key(ctx, queue, job.group) or Queues.key(ctx, 'ready', queue)
  local shift = (job.priority or 0) * Queues.PRIORITY_STEP
  local position = (tonumber(call('ZSCORE', key, job.id)) or math.huge) + shift
  if position <= 0 or position >= Queues.PRIORITY_STEP then
    position = tonumber(job.last_event)
  end
  job.position = position
  add(ZSET, key, job.id, position - shift)
end

-- Returns 'completed', 'failed', 'exhausted' or 'missing' if the parent has ended in a way that should unblock or fail
-- the blocked `job`. Otherwise returns a false value.
local function parent_outcome(ctx, job, parent)
  if not parent then
    return 'missing'
  end
  if parent.state == 'completed' then
    return parent.state
  end
  local was_requeued_since = (tonumber(parent.last_event) or 0) < tonumber(Records.state_event(job))
  if was_requeued_since and not Dependencies.accepts_failure(job, parent.id) then
    return nil
  end
  if parent.state == 'failed' then
    return not call('ZSCORE', Stopping.key(ctx), parent.id) and parent.state
  end
  local exhausted = Queues.key(ctx, 'exhausted', Queues.get(ctx, parent.project, parent.kind))
  return call('ZSCORE', exhausted, parent.id) and 'exhausted'
end

local function add_blocked(ctx, job, add, queue)
  local ended = ctx.prefix .. 'ended_parents'
  local since = tonumber(Records.state_event(job))
  add(ZSET, Queues.key(ctx, 'blocked', queue), job.id, since)
  for parent_id in job.blocked_by:gmatch('%S+') do
    local parent = Records.read(ctx, parent_id)
    local batch = not parent and Batches.get(ctx, parent_id)
    add(ZSET, Dependencies.key(ctx, parent_id), job.id, since)
    local outcome
    if batch then
      outcome = Batches.has_ended(batch) and batch.status
    else
      outcome = parent_outcome(ctx, job, parent)
    end
    local entry = outcome and parent_id .. ' ' .. outcome
    if entry then
      add(ZSET, ended, entry, tonumber(call('ZSCORE', ended, entry) or Events.newest(ctx)))
    end
  end
end

local function add_as_reader(ctx, job, add)
  for parent_id in Dependencies.parents(job) do
    local parent = Records.read(ctx, parent_id)
    if parent or Batches.get(ctx, parent_id) then
      add(ZSET, Finished.readers_key(ctx, parent_id), job.id, Finished.reader_score(job, parent_id))
    end
    if parent then
      add(HASH, parent.key, 'extended', '1')
      add(HASH, parent.key, 'has_dependents', '1')
    end
  end
end

-- A failed job may be a reader of a batch, but need not be.
local function add_as_failed_reader(ctx, job, add)
  for parent_id in Dependencies.parents(job) do
    local key = Finished.readers_key(ctx, parent_id)
    if Batches.get(ctx, parent_id) and call('ZSCORE', key, job.id) then
      add(ZSET, key, job.id, Finished.FAILED_READER)
    end
  end
end

local function add_unfinished(ctx, job, add, queue)
  add_as_reader(ctx, job, add)
  if Unique.holds_key(job) and not (Records.is_exhausted(ctx, job) or Records.is_overdue(ctx, job)) then
    -- The `unique` hash should map the job's unique key to this job, unless another job holds the key now. A newer job
    -- may have taken the key while this job was quarantined as damaged.
    local holder = Unique.holder(ctx, job.project, job.kind, job.unique_key) or job.id
    add(HASH, Queues.key(ctx, 'unique', queue), job.unique_key, holder)
  end
  local claimed = job.state == 'claimed'
  local leases = Queues.key(ctx, Index.for_lease(job), queue)
  local lease_until = claimed and lease_end(ctx, job, leases)
  add(HASH, job.key, 'lease_until', lease_until)
  if lease_until then
    if job.group then
      add(SET, Groups.key(ctx, 'group_leases', job.project, job.group), job.id, 1)
      add(HASH, Groups.slots_key(ctx, job.project), job.id, job.group)
    end
    return add(ZSET, leases, job.id, lease_until)
  end
  local deadline = Records.deadline(job)
  if deadline then
    add(ZSET, ctx.prefix .. 'deadlines', job.id, deadline)
  end
  local since = tonumber(job.ready_at or job.changed_at or job.created_at)
  if claimed then
    add(HASH, job.key, 'ready_at', since)
  end
  if not Records.has_attempts_left(job) then
    add(ZSET, Queues.key(ctx, 'exhausted', queue), job.id, since)
  elseif job.blocked_by then
    add_blocked(ctx, job, add, queue)
  elseif job.due_at and not claimed then
    add(ZSET, Queues.key(ctx, job.retrying and 'retrying' or 'delayed', queue), job.id, tonumber(job.due_at))
  else
    if claimed then
      add(ZSET, Queues.key(ctx, 'expired', queue), job.id, since)
    end
    add_waiting(ctx, job, add, queue)
  end
end

-- Whether something will release a job that retention has held.
local function awaits_release(ctx, job)
  if Finished.has_readers(ctx, job.id, job.state) then
    return true
  end
  if job.state == 'failed' then
    return call('ZSCORE', Stopping.key(ctx), job.id)
  end
  local batch = job.batch_id and Batches.get(ctx, job.batch_id)
  return batch and batch.holds_results
end

local function add_finished(ctx, job, add, queue)
  local index = Finished.key(ctx, Finished.index_for(job, job.state))
  local held = ctx.prefix .. 'held'
  local last_event = tonumber(job.last_event)
  if job.state == 'failed' then
    add(ZSET, Queues.key(ctx, 'failed', queue), job.id, last_event)
    add_as_failed_reader(ctx, job, add)
  end
  if call('ZSCORE', held, job.id) and awaits_release(ctx, job) then
    index = held
  end
  add(ZSET, index, job.id, last_event)
end

local function add_to_inbox(ctx, job, add)
  local is_delayed = job.state == 'queued' and job.due_at and not (job.retrying or job.blocked_by)
  local name, since
  if is_delayed and (job.waiting_since or tonumber(job.due_at) > ctx.now and not Stopping.ends_at(ctx, job.id)) then
    name, since = Inbox.awaited(ctx, job)
  end
  add(HASH, job.key, 'waiting_since', name and since or false)
  for _, key in ipairs(name and Inbox.keys(ctx, job) or {}) do
    add(ZSET, key, job.id, tonumber(since))
  end
end

local function has_options(job)
  for _, name in ipairs(JobOptions.STORED) do
    if job[name] then
      return true
    end
  end
  return false
end

-- Adds the index entries and hash fields that a job should have, or returns why its record is unusable. Sets
-- `job.position` if the job belongs in the ready queue or its group's queue.
function ExpectedIndexes.job(ctx, job, add)
  local problem = validate_job(ctx, job)
  if problem then
    return problem
  end
  local queue = Queues.get(ctx, job.project, job.kind)
  add(ZSET, ctx.prefix .. 'queues', queue.name, 0)
  if has_options(job) or job.watchers or job.start_by then
    add(HASH, job.key, 'extended', '1')
  end
  if (job.max_attempts or job.start_by or job.tick or job.lane_id) and not job.fence then
    add(HASH, job.key, 'attempts', '0')
  end
  local created = add_to_listing(ctx, job, add, 'jobs')
  if job.lane_id then
    add(ZSET, ctx.prefix .. 'jobs_of:' .. job.lane_id, job.id, created)
  end
  local may_be_scheduled = job.state == 'queued' or job.state == 'failed' and not job.fence
  if job.due_at and not may_be_scheduled then
    add(HASH, job.key, 'due_at', false)
  end
  if job.retrying and not (job.state == 'queued' and job.due_at) then
    add(HASH, job.key, 'retrying', false)
  end
  if job.waiting_for or job.waiting_since then
    add_to_inbox(ctx, job, add)
  end
  if Records.is_finished(job) then
    return add_finished(ctx, job, add, queue)
  end
  add_unfinished(ctx, job, add, queue)
end

function ExpectedIndexes.lane(ctx, lane, add)
  if not (lane.state and lane.quorum_id and tonumber(lane.seq or '')) then
    return 'invalid state, quorum_id or seq'
  end
  for _, scope in ipairs({ 'all:', 'project:' .. (lane.project or ''), 'quorum:' .. lane.quorum_id }) do
    add(ZSET, ctx.prefix .. 'lanes:' .. lane.state .. ':' .. scope, lane.id, tonumber(lane.seq))
  end
end

function ExpectedIndexes.quorum(ctx, quorum, add)
  add_to_listing(ctx, quorum, add, 'quorums')
  local newest = 0
  for _, state in ipairs(Lanes.STATES) do
    local last = call('ZRANGE', Lanes.index_key(ctx, state, 'quorum', quorum.id), '-1', '-1', 'WITHSCORES')
    newest = math.max(newest, tonumber(last[2] or 0))
  end
  if newest > 0 then
    add(ZSET, ctx.prefix .. 'newest', quorum.id, newest)
  end
  for field in pairs(quorum) do
    local client_id = field:match('^participant:(.*)')
    if client_id then
      add(HASH, ctx.prefix .. 'joined:' .. client_id, quorum.id, quorum.project or '')
    end
  end
end

local function add_pause(ctx, record, add)
  if record.drained then
    add(HASH, ctx.prefix .. 'drained', record.key:sub(#ctx.prefix + 1), '1')
  end
end

function ExpectedIndexes.principal(ctx, principal, add)
  add_to_listing(ctx, principal, add, 'principals')
  add_pause(ctx, principal, add)
end

function ExpectedIndexes.project(ctx, project, add)
  if project.max_jobs or project.max_bytes then
    add(HASH, ctx.profile_key, 'quotas', '1')
  end
  add_pause(ctx, project, add)
end

function ExpectedIndexes.kind(ctx, kind, add)
  add(HASH, ctx.prefix .. 'limits', kind.id, kind.paused and '0' or kind.limit)
  add(HASH, ctx.prefix .. 'rate_limits', kind.id, kind.rate)
end

function ExpectedIndexes.task(ctx, task, add)
  add_to_listing(ctx, task, add, 'tasks')
end

function ExpectedIndexes.token(ctx, token, add)
  add_to_listing(ctx, token, add, 'tokens')
end

return ExpectedIndexes
