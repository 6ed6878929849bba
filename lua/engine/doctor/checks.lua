-- The index checks of `shampoo doctor`. Each check runs atomically with its repair, so both are safe on a live queue.
-- Arguments are text, and key names come without the profile's prefix.
local BatchChecks = require('engine.doctor.batch_checks')
local Codec = require('lib.codec')
local Controls = require('engine.scheduling.controls')
local ExpectedIndexes = require('engine.doctor.expected_indexes')
local Findings = require('engine.doctor.findings')
local Finished = require('engine.store.finished')
local Groups = require('engine.scheduling.groups')
local Holders = require('engine.scheduling.holders')
local Index = require('engine.lifecycle.index')
local Limits = require('limits')
local ListingIndex = require('engine.store.listing_index')
local Logs = require('engine.store.logs')
local Notes = require('lib.notes')
local Queues = require('engine.store.queues')
local RateWaits = require('engine.scheduling.rate_waits')
local Records = require('engine.store.records')
local Schedules = require('engine.lifecycle.schedules')
local Stopping = require('engine.store.stopping')

local call = redis.call
local expect = Findings.expect
local report = Findings.report
local HASH = Findings.HASH
local ZSET = Findings.ZSET
local REPAIR_TTL_MS = '600000'
-- `log_total` skips a project with this many logs or more. The default `keep_log_bytes` allows at most 65,536 logs.
local MAX_LOGS_SUMMED = 100000
local Checks = {
  batch = BatchChecks.batch,
  batch_counts = BatchChecks.batch_counts,
  batch_fill = BatchChecks.batch_fill,
  batch_named = BatchChecks.batch_named,
  counted_job = BatchChecks.counted_job,
  listed_batch = BatchChecks.listed_batch,
}

local function exists(key)
  return call('EXISTS', key) == 1
end

local function read_hash(key)
  local fields = call('HGETALL', key)
  local hash = {}
  for n = 1, #fields, 2 do
    hash[fields[n]] = fields[n + 1]
  end
  return hash
end

-- Reads a record, and calls `add` for each index entry that it should have. Returns the record, or nil if it is
-- missing. For a corrupt record, the second result says what is wrong.
local function list_entries(ctx, family, id, add)
  local key = ctx.prefix .. family .. ':' .. id
  local record = read_hash(key)
  if not next(record) then
    return nil
  end
  record.id = id
  record.key = key
  return record, ExpectedIndexes[family](ctx, record, add)
end

-- Checks a key's type and TTL. `lifetime` is 'temporary' (needs a TTL), 'permanent' (must have none), or '' (either).
function Checks.key(ctx, name, expected_type, lifetime)
  local key = ctx.prefix .. name
  local actual = call('TYPE', key).ok
  local ttl = call('PTTL', key)
  if actual ~= expected_type and actual ~= 'none' then
    report(ctx, 'wrong_type', key, 'is a ' .. actual .. ', not a ' .. expected_type, 'UNLINK')
  elseif lifetime == 'temporary' and ttl == -1 then
    report(ctx, 'wrong_ttl', key, 'is temporary but has no TTL', 'PEXPIRE', REPAIR_TTL_MS)
  elseif lifetime == 'permanent' and ttl >= 0 then
    report(ctx, 'wrong_ttl', key, 'is permanent but has a TTL', 'PERSIST')
  end
end

-- Checks the fields of the profile that summarize other keys. For example, `limited` must be set if `limits` exists.
function Checks.profile(ctx)
  local key = ctx.profile_key
  local profile = read_hash(ctx.profile_key)
  local drained = exists(ctx.prefix .. 'drained')
  local limited = exists(ctx.prefix .. 'limits')
  local throttled = exists(ctx.prefix .. 'rate_limits')
  local quotas = profile.quotas or profile.payload_max or profile.max_jobs or profile.max_bytes
  expect(ctx, HASH, key, 'drained', drained and '1')
  expect(ctx, HASH, key, 'limited', limited and '1')
  expect(ctx, HASH, key, 'throttled', throttled and '1')
  expect(ctx, HASH, key, 'quotas', quotas and '1')
  local _, _, holders_due = Holders.list(ctx)
  Findings.expect_bound(ctx, HASH, key, 'holders_due', holders_due)
  local has_controls = profile.paused or drained or holders_due or limited or throttled or quotas
  expect(ctx, HASH, key, 'controls', has_controls and '1')
  if not exists(ctx.prefix .. 'held') then
    expect(ctx, HASH, key, 'completed_held_bytes', false)
    expect(ctx, HASH, key, 'failed_held_bytes', false)
  end
  if exists(ctx.history_key) and not profile.schema then
    expect(ctx, HASH, key, 'schema', Limits.schema)
  end
  local has_never_ran = exists(Finished.key(ctx, 'batch_never_ran'))
  expect(ctx, HASH, key, 'batch_never_ran_bytes', has_never_ran and (profile.batch_never_ran_bytes or '0'))
  local deadline = math.huge
  for _, index in ipairs({ ctx.prefix .. 'deadlines', Stopping.key(ctx) }) do
    deadline = math.min(deadline, Queues.first_score(index) or deadline)
  end
  if deadline < math.huge then
    Findings.expect_bound(ctx, HASH, key, 'next_deadline', deadline)
  end
  if exists(ctx.prefix .. 'ended_parents') then
    return expect(ctx, HASH, key, 'next_due', '0')
  end
  local due = exists(ctx.prefix .. 'unblocking') and 0 or math.huge
  for _, index in ipairs({ 'timers', 'group_delays', 'rechecks' }) do
    due = math.min(due, Queues.first_score(ctx.prefix .. index) or due)
  end
  if due < math.huge then
    Findings.expect_bound(ctx, HASH, key, 'next_due', math.max(due, ctx.now))
  end
end

-- Checks that a project is in a kind's round-robin rotation exactly if it has work. A repair gives each missing project
-- a new position: claims page through a rotation by position, and would skip projects that share one.
local function check_rotation(ctx, kind, project, has_work, may_be_parked)
  local key = ctx.prefix .. 'rotation:' .. kind
  local stored = tonumber(call('ZSCORE', key, project))
  if stored == Queues.PARKED then
    if has_work and may_be_parked then
      return
    end
    stored = nil
  end
  local position = has_work and (stored or ctx.repair and Queues.next_score(ctx) or 1)
  expect(ctx, ZSET, key, project, position)
  if position then
    Findings.expect_position(ctx, position)
  end
end

-- Checks the indexes through which claims, timers and limits find a queue.
function Checks.queue(ctx, project, kind)
  local queue = Queues.get(ctx, project, kind)
  local kinds = ctx.prefix .. 'kinds:' .. project
  local head = Queues.first_score(Queues.key(ctx, 'ready', queue))
  local due = math.huge
  local leases = 0
  -- A queue that is held for its rate may be absent from `kinds`, or have any score there. The rotations must agree.
  if head and RateWaits.is_held(ctx, queue) then
    head = tonumber(call('ZSCORE', kinds, kind))
  end
  Findings.expect_bound(ctx, ZSET, kinds, kind, head)
  if kind ~= '' then
    check_rotation(ctx, kind, project, head)
  end
  check_rotation(ctx, '', project, head or exists(kinds), not head or Controls.is_limited(ctx, kind))
  for _, index in ipairs({ 'leases', 'last_leases', 'delayed', 'retrying' }) do
    due = math.min(due, Queues.first_score(Queues.key(ctx, index, queue)) or due)
    if index:find('leases') then
      leases = leases + call('ZCARD', Queues.key(ctx, index, queue))
    end
  end
  -- If the queue's earliest timer is already due, accept any score up to now in the sorted set `timers`. Every such
  -- score marks the queue as due.
  due = math.max(due, ctx.now)
  if due < math.huge then
    Findings.expect_bound(ctx, ZSET, ctx.prefix .. 'timers', queue.name, due)
  end
  expect(ctx, HASH, ctx.prefix .. 'running:' .. kind, project, Controls.limit(ctx, kind) and leases > 0 and leases)
end

-- Checks that a queue listed in the sorted set `queues` still has jobs. An empty queue is accepted while the sorted set
-- `damaged` lists any corrupt job, because that job may belong to this queue.
function Checks.listed_queue(ctx, name)
  local empty = Index.is_empty(ctx, Queues.get(ctx, Codec.split(name))) and not exists(ctx.prefix .. 'damaged')
  if empty then
    expect(ctx, ZSET, ctx.prefix .. 'queues', name, false)
  end
end

function Checks.running_total(ctx, kind)
  local key = ctx.prefix .. 'running:' .. kind
  local total = 0
  for project, leases in pairs(read_hash(key)) do
    total = total + (project ~= '*' and tonumber(leases) or 0)
  end
  if exists(key) then
    expect(ctx, HASH, key, '*', total)
  end
end

-- Whether an update of the group's markers is already scheduled, in the hash `unblocking` or the sorted set `rechecks`.
-- A marker is the entry that stands for a group's waiting jobs in a ready queue.
local function awaits_update(ctx, project, group)
  local name = Codec.escape(project) .. ':' .. group
  return call('HGET', ctx.prefix .. 'unblocking', name) or call('ZSCORE', ctx.prefix .. 'rechecks', 'group ' .. name)
end

-- Checks the two entries that lead claims to a group's waiting jobs of one kind: the kind in `group_kinds`, and the
-- group's marker in the ready queue. The marker may be missing if the group has no free slot, or an update is pending.
function Checks.group(ctx, project, kind, group)
  local queue = Queues.get(ctx, project, kind)
  local marker = Groups.MARKER .. group
  local job_id, score, has_slot = Groups.head(ctx, queue, group)
  local ready = Queues.key(ctx, 'ready', queue)
  local needs_marker = has_slot and not awaits_update(ctx, project, group)
  expect(ctx, ZSET, Groups.key(ctx, 'group_kinds', project, group), kind, job_id and tonumber(score))
  expect(ctx, ZSET, ready, marker, job_id and (needs_marker or call('ZSCORE', ready, marker)) and tonumber(score))
  if ctx.fixed then
    Checks.queue(ctx, project, kind)
  end
end

-- Checks that a job in the sorted set `damaged` is still corrupt. If not, a repair removes it from that set. If the job
-- should be queued in a group, the repair puts it back with `Groups.push`, which also restores the count of grouped
-- jobs.
local function end_quarantine(ctx, job_id)
  local job, problem = list_entries(ctx, 'job', job_id, function() end)
  if problem then
    return
  end
  expect(ctx, ZSET, ctx.prefix .. 'damaged', job_id, false)
  if ctx.repair and job and job.group and job.position then
    local score = Queues.next_score(ctx, tonumber(job.priority or 0))
    Groups.push(ctx, Queues.get(ctx, job.project, job.kind), job.group, job_id, score)
  end
end

-- Checks that listings by kind and project find a job. A repair deletes their index, which retention builds anew.
function Checks.listed_job(ctx, job_id)
  local project, kind = unpack(call('HMGET', ctx.prefix .. 'job:' .. job_id, 'project', 'kind'))
  local created = tonumber(call('ZSCORE', ctx.prefix .. 'jobs', job_id)) or 0
  local is_within_reach = project and kind and created > 0 and created <= ListingIndex.reach(ctx)
  if is_within_reach and not ListingIndex.has(ctx, project, kind, created) then
    report(ctx, 'index_missing', ListingIndex.key(ctx), "job '" .. job_id .. "' is missing", 'UNLINK')
  end
end

-- Checks that a record, such as a job or a lane, is valid and has all the index entries that it should have.
function Checks.record(ctx, family, id)
  if family == 'job' and call('ZSCORE', ctx.prefix .. 'damaged', id) then
    end_quarantine(ctx, id)
  end
  local record, problem = list_entries(ctx, family, id, function(...)
    expect(ctx, ...)
  end)
  if problem then
    return report(ctx, 'record_invalid', record.key, problem)
  end
  if family ~= 'job' or not record then
    return
  end
  if record.batch_id then
    BatchChecks.member(ctx, record.batch_id, id)
  end
  if record.position then
    Findings.expect_position(ctx, record.position)
  end
  if not ctx.fixed then
    return
  end
  if record.blocked_by or record.start_by then
    Checks.profile(ctx)
  end
  if record.group then
    return Checks.group(ctx, record.project, record.kind, record.group)
  end
  Checks.queue(ctx, record.project, record.kind)
end

-- Checks that an index entry's record belongs in that index. If the record is corrupt, its entries are accepted. The
-- exception is a job quarantined in the sorted set `damaged`: it must not be in a `group_*` index, where it could
-- occupy a slot of its group.
function Checks.entry(ctx, family, id, name, index_type, member)
  if name == 'damaged' then
    return Checks.record(ctx, family, id)
  end
  local key = ctx.prefix .. name
  local implied = false
  local _, problem = list_entries(ctx, family, id, function(_, entry_key)
    implied = implied or entry_key == key
  end)
  if problem then
    implied = not (name:find('^group_') and call('ZSCORE', ctx.prefix .. 'damaged', id))
  end
  if not implied then
    expect(ctx, Findings[index_type:upper()], key, member, false)
  end
end

-- Checks that a unique key points to an unfinished job that has this key. An exhausted job is accepted while it still
-- has `lease_until`, because its entry is not removed until timers.lua handles the expired lease.
function Checks.unique(ctx, project, kind, unique_key)
  local key = Queues.key(ctx, 'unique', Queues.get(ctx, project, kind))
  local job = read_hash(ctx.prefix .. 'job:' .. (call('HGET', key, unique_key) or ''))
  local valid = job.project == project
    and job.kind == kind
    and job.unique_key == unique_key
    and not Records.is_finished(job)
    and (job.lease_until or not Records.is_exhausted(ctx, job))
  if not valid then
    expect(ctx, HASH, key, unique_key, false)
  end
end

-- Reports the key `<family>:<job ID>` if its job no longer exists. `family` is such as 'payload' or 'log'.
--
-- A payload without a job is the last trace of lost work, so it has no fix. Its errors, values and result stay too,
-- because the job's record is valid only with them, if it is restored.
function Checks.job_data(ctx, family, job_id)
  local key = ctx.prefix .. family .. ':' .. job_id
  if exists(ctx.prefix .. 'job:' .. job_id) or not exists(key) then
    return
  end
  if family ~= 'log' and exists(ctx.prefix .. 'payload:' .. job_id) then
    return report(ctx, 'orphan_' .. family, key, 'has no job')
  end
  report(ctx, 'orphan_' .. family, key, 'has no job', 'UNLINK')
end

-- Checks that the notes' lane exists, and that the notes have a TTL if and only if the lane has ended.
function Checks.notes(ctx, lane_id)
  local key = ctx.prefix .. 'notes:' .. lane_id
  local lane = read_hash(ctx.prefix .. 'lane:' .. lane_id)
  local ttl = call('PTTL', key)
  if not exists(key) then
    return
  end
  if not next(lane) then
    report(ctx, 'orphan_notes', key, 'has no lane', 'UNLINK')
  elseif Notes.has_ended(lane) and ttl == -1 then
    report(ctx, 'wrong_ttl', key, 'has no TTL, but its lane has ended', 'PEXPIRE', Notes.TTL_MS)
  elseif not Notes.has_ended(lane) and ttl >= 0 then
    report(ctx, 'wrong_ttl', key, 'has a TTL, but its lane has not ended', 'PERSIST')
  end
end

-- Checks a log's bookkeeping: its job exists and has the field `log`, and the job's project lists the log with the
-- right time and size.
function Checks.log(ctx, job_id)
  local job_key = ctx.prefix .. 'job:' .. job_id
  local size = 0
  local written_at
  local project, mark = unpack(call('HMGET', job_key, 'project', 'log'))
  if not project then
    return Checks.job_data(ctx, 'log', job_id)
  end
  for entry in Logs.entries(Logs.key(ctx, job_id)) do
    size = size + entry.size
    written_at = Codec.NUMBER[entry.at] or 0
  end
  if not written_at then
    return
  end
  expect(ctx, HASH, job_key, 'log', mark == 'whole' and mark or 'trimmed')
  expect(ctx, ZSET, Logs.index_key(ctx, project), job_id, written_at)
  expect(ctx, HASH, Logs.sizes_key(ctx, project), job_id, size)
end

-- Checks that a job listed in a project's index of logs has a log, and belongs to that project.
function Checks.listed_log(ctx, project, job_id)
  local has_log = call('XLEN', Logs.key(ctx, job_id)) > 0
  if has_log and call('HGET', ctx.prefix .. 'job:' .. job_id, 'project') == project then
    return
  end
  expect(ctx, ZSET, Logs.index_key(ctx, project), job_id, false)
  expect(ctx, HASH, Logs.sizes_key(ctx, project), job_id, false)
end

function Checks.log_total(ctx, project)
  local key = Logs.sizes_key(ctx, project)
  local total = 0
  if call('HLEN', key) > MAX_LOGS_SUMMED then
    return
  end
  for job_id, size in pairs(read_hash(key)) do
    if job_id ~= Logs.TOTAL then
      total = total + Logs.charge(Codec.NUMBER[size] or 0)
    end
  end
  expect(ctx, HASH, key, Logs.TOTAL, total > 0 and total)
end

-- Checks that a schedule's fields are valid, and that `schedules` lists the schedule if and only if it exists.
function Checks.schedule(ctx, id)
  local schedule = Schedules.read(ctx, id)
  local stored = exists(schedule.key)
  expect(ctx, ZSET, ctx.prefix .. 'schedules', id, stored and 0)
  if stored and schedule.damaged then
    report(ctx, 'record_invalid', schedule.key, 'has a missing or invalid field')
  end
end

-- Reports a counter that a recount found to be off by `difference`. `pruned` and `last_event` are the values that these
-- fields of the profile had during the recount. Reports nothing if either field has changed since, because a deletion
-- or repair may have made `difference` wrong.
function Checks.counter(ctx, name, field, difference, pruned, last_event)
  local key = ctx.prefix .. name
  local profile = read_hash(ctx.profile_key)
  if (profile.pruned or '') ~= pruned or (profile.last_event or '') ~= last_event then
    return
  end
  local stored = call('HGET', key, field) or '0'
  local value = Codec.int((#stored < 16 and stored:match('^-?%d+$') or 0) + difference)
  report(ctx, 'counter_mismatch', key, field .. ' is ' .. stored .. ', expected ' .. value, 'HSET', field, value)
end

return Checks
