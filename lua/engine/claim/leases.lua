-- Leases jobs from the front of one queue. claims.lua chooses the queue, and lists the fields of `batch`.
--
-- An entry of the queue is a job, or a marker that stands for a group's next job (see groups.lua). One call of `take`
-- handles either the jobs before the first marker, or the markers before the first job. For `j1 j2 @ada j3`, the first
-- call leases j1 and j2, the second leases ada's jobs that are older than j3, and the third leases j3.
local Ahead = require('engine.claim.ahead')
local Attempts = require('engine.store.attempts')
local Auth = require('lib.auth')
local Codec = require('lib.codec')
local Controls = require('engine.scheduling.controls')
local Deadlines = require('engine.lifecycle.deadlines')
local Events = require('lib.events')
local Groups = require('engine.scheduling.groups')
local Index = require('engine.lifecycle.index')
local Limits = require('limits')
local Memo = require('lib.memo')
local Metrics = require('engine.store.metrics')
local Options = require('engine.store.options')
local Queues = require('engine.store.queues')
local RateLimits = require('engine.scheduling.rate_limits')
local Records = require('engine.store.records')
local Reservations = require('engine.scheduling.reservations')
local ResultWaiters = require('engine.scheduling.result_waiters')
local Suspects = require('engine.claim.suspects')

local int = Codec.int
local NUMBER = Codec.NUMBER
local TEXT = Codec.TEXT
local checked = Records.checked
local byte = string.byte
local call = redis.call
local try_call = redis.pcall
local type = type
local unpack = unpack
local MARKER_BYTE = byte(Groups.MARKER)
local STAYS = 'stays'
local LARGE_BATCH = 24
local LONG_MEMBER = string.rep('-', 65) -- over the default of zset-max-listpack-value
local MAX_MERGED_GROUPS = 8
local STEPS_PER_DROPPED_JOB = 2 -- in addition to that of any entry: failing or deferring it takes longer than a claim
local ENCODED = Memo.new(function(name)
  return (name:gsub('[%% ,\n]', function(character)
    return ('%%%02X'):format(byte(character))
  end))
end)
local Leases = {}

function Leases.is_full(batch)
  return batch.bytes >= Limits.batch_bytes
end

local function is_count(text)
  return not text or #text < 16 and text:find('^%d+$')
end

-- Returns a space and a stored count, or the default if that is missing or corrupt.
local function encode_count(text, default)
  if text and is_count(text) then
    return ' ' .. text
  end
  return ' ' .. default
end

local function encode_options(max_attempts, refunded, expiries, trace, group, group_limit)
  if not Options.is_trace(trace) then
    trace = ''
  end
  local attempts = encode_count(max_attempts, TEXT[Limits.attempts]) .. encode_count(refunded, '0')
  local text = attempts .. encode_count(expiries, '0') .. ' ' .. trace
  if not group then
    return text
  end
  return text .. ' ' .. int(group_limit or 1) .. ' ' .. ENCODED[group]
end

local function add_to_batch(batch, queue, job_id, fence, attempts, lease_until, options, payload)
  local size = #batch.claims + 1
  local project = ENCODED[queue.project]
  batch.claims[size] = job_id .. ' ' .. fence .. ' ' .. attempts .. ' ' .. lease_until .. ' ' .. project .. options
  batch.contents[2 * size - 1] = queue.kind
  batch.contents[2 * size] = payload
  batch.bytes = batch.bytes + #payload
end

-- Records the takeover of an expired lease, and returns the number of the claim's event.
local function record_takeover(ctx, queue, job, claim, expiries)
  local fields = { project = queue.project, prev = job.last_event, reason = job.owner }
  local prev = Events.record(ctx, 'job.reclaimed', job.id, fields)
  call('ZREM', Queues.key(ctx, 'expired', queue), job.id)
  call('HSET', job.key, 'expiries', expiries)
  Attempts.save(job.key)
  Metrics.add(queue, 'expired')
  return Events.append(ctx, 'job.claimed', job.id, queue.project, prev, claim, 'from', 'claimed')
end

-- Indexes the live lease of a job that is still in its queue, because an earlier claim failed halfway. Without that
-- entry, the lease would never expire.
local function restore_lease(ctx, queue, job)
  call('ZADD', Queues.key(ctx, Index.for_lease(job), queue), job.lease_until, job.id)
  Index.set_timer(ctx, queue, tonumber(job.lease_until), job.lease_until)
  if job.group then
    Groups.take_slots(ctx, queue.project, job.group, { job.id })
  end
  Controls.recount(ctx, queue)
end

-- Counts a job that leaves its queue without reaching the caller. It uses up its project's turn like any other, so
-- that 10,000 overdue jobs in one project do not hold up the others.
local function count_dropped(batch)
  batch.served = batch.served + 1
  batch.steps = batch.steps - STEPS_PER_DROPPED_JOB
end

-- Takes a job out of `deadlines` while it runs. Returns false if it is too late, and lists the job to be failed once it
-- has left its queue.
local function meet_deadline(ctx, batch, job_id, start_by)
  if (tonumber(start_by) or math.huge) > ctx.now then
    return call('ZREM', ctx.prefix .. 'deadlines', job_id)
  end
  batch.overdue = batch.overdue or {}
  table.insert(batch.overdue, job_id)
  return false
end

local function fail_overdue(ctx, batch)
  for _, job_id in ipairs(batch.overdue) do
    Deadlines.enforce(ctx, job_id)
  end
  batch.overdue = nil
end

-- Claims one job. Returns the index for its lease, or nil if the job is corrupt, overdue, deferred or not waiting.
-- Returns STAYS, and changes nothing, if the job may not be claimed ahead.
local function lease(ctx, batch, queue, job_id, group, group_limit)
  local key = ctx.prefix .. 'job:' .. job_id
  local state, prev, attempts, ready_at, created_at =
    unpack(checked(try_call('HMGET', key, 'state', 'last_event', 'attempts', 'ready_at', 'created_at')))
  -- Whatever gives a job one of the fields from `fence` to `start_by` also sets `attempts`. So a job without
  -- `attempts`, such as a new one with no options, has none of them, and its claim can skip the second read.
  local fence, max_attempts, refunded, trace, expiries, start_by, watchers, changed_at
  local attempt_limit = Limits.attempts
  if attempts then
    fence, max_attempts, refunded, trace, expiries, start_by, watchers, changed_at = unpack(
      call('HMGET', key, 'fence', 'max_attempts', 'refunded', 'trace', 'expiries', 'start_by', 'watchers', 'changed_at')
    )
    attempt_limit = Records.attempt_limit(max_attempts, refunded)
  end
  if batch.is_ahead and not Ahead.admits_job(fence, attempt_limit, start_by) then
    return STAYS
  end
  local payload = checked(try_call('GET', ctx.prefix .. 'payload:' .. job_id))
  local expired = state == 'claimed' and Records.read(ctx, job_id)
  if expired and Records.has_live_lease(ctx, expired) then
    return restore_lease(ctx, queue, expired)
  end
  if state == 'completed' or state == 'failed' then
    return nil
  end
  local valid = (state == 'queued' or expired) and prev and type(payload) == 'string'
  if valid and attempts then
    valid = is_count(attempts) and is_count(fence) and NUMBER[attempts] < attempt_limit
  end
  if not valid then
    call('ZREM', Queues.key(ctx, 'expired', queue), job_id)
    batch.quarantined = batch.quarantined and batch.quarantined .. ' ' .. job_id or job_id
    return Index.quarantine(ctx, job_id)
  end
  if start_by and not meet_deadline(ctx, batch, job_id, start_by) then
    return count_dropped(batch)
  end

  attempts = attempts and int(attempts + 1) or '1'
  -- At least the time, so that the fence keeps rising after a failover that lost recent writes.
  fence = fence and int(math.max(fence + 1, ctx.now)) or ctx.now_text
  local claim = attempts .. ' ' .. fence
  local event
  if expired then
    expiries = int((NUMBER[expiries] or 0) + 1)
    event = record_takeover(ctx, queue, expired, claim, expiries)
  else
    event = Events.append(ctx, 'job.claimed', job_id, queue.project, prev, claim)
  end
  -- stylua: ignore
  call('HSET', key,
    'state', 'claimed',
    'last_event', event,
    'owner', ctx.actor,
    'fence', fence,
    'lease_until', batch.lease_until_text,
    'attempts', attempts,
    'holder', ctx.holder,
    'changed_at', ctx.now_text
  )
  if queue.wakeups > 0 then
    queue.wakeups = queue.wakeups - 1
  end
  if expiries and not Suspects.admit(batch, job_id, expiries) then
    return count_dropped(batch)
  end
  local has_options = max_attempts or expiries or trace or group
  local options = has_options and encode_options(max_attempts, refunded, expiries, trace, group, group_limit) or ''
  add_to_batch(batch, queue, job_id, fence, attempts, batch.lease_until_text, options, payload)
  Metrics.add(queue, 'wait', ctx.now - (tonumber(ready_at or changed_at or created_at) or ctx.now))
  if NUMBER[attempts] < attempt_limit then
    return 'leases'
  end
  if watchers then
    ResultWaiters.notify(ctx, { id = job_id, key = key, watchers = watchers }) -- they must poll when this lease expires
  end
  return 'last_leases'
end

-- While jobs are leased from a group, a table has its `name`, the `key` of its queue, whether it `has_rivals`, the
-- slots that were `used` before, the IDs `taken` since, and the `job_id`, `limit` and `score` of its next job.

-- Moves on to a group's next job. Its score is infinite if there is none, or no slot for it.
local function advance(ctx, queue, group)
  local job_id, score, limit = Groups.peek(ctx, group.key, #group.taken)
  local used = group.used + #group.taken
  local has_slot = job_id and used < limit
  if has_slot and group.has_rivals then
    has_slot = Groups.has_slot(ctx, queue, group.name, used, score, limit)
  end
  group.job_id = job_id
  group.limit = limit
  group.score = has_slot and tonumber(score) or math.huge
end

-- Returns the groups whose markers lead the entries, and the score of the entry that follows them.
local function open_groups(ctx, queue, entries, count)
  local groups = {}
  for n, entry in ipairs(entries) do
    if n > math.min(count, MAX_MERGED_GROUPS) or byte(entry) ~= MARKER_BYTE then
      return groups, call('ZSCORE', Queues.key(ctx, 'ready', queue), entry)
    end
    local name = entry:sub(2)
    groups[n] = {
      name = name,
      key = Groups.queue_key(ctx, queue, name),
      has_rivals = Groups.has_rivals(ctx, queue.project, name),
      used = Groups.used_slots(ctx, queue.project, name),
      taken = {},
    }
    advance(ctx, queue, groups[n])
  end
  return groups
end

-- Leases the jobs of the leading groups by score, and then updates each group's indexes once. If group A has jobs at 10
-- and 30, group B at 20, and the next entry of the queue scores 25, this takes the jobs at 10 and 20.
local function lease_from_groups(ctx, batch, queue, entries, count, max_score)
  local groups, next_score = open_groups(ctx, queue, entries, count)
  local bound = tonumber(next_score or max_score) or 2 ^ 53
  local skipped
  for _ = 1, count do
    local first = groups[1]
    for _, group in ipairs(groups) do
      if group.score < first.score then
        first = group
      end
    end
    if first.score > bound or Leases.is_full(batch) then
      break
    end
    local index = lease(ctx, batch, queue, first.job_id, first.name, first.limit)
    if not index then
      skipped = first
      break
    end
    call('ZADD', Queues.key(ctx, index, queue), batch.lease_until_text, first.job_id)
    table.insert(first.taken, first.job_id)
    advance(ctx, queue, first)
  end
  for _, group in ipairs(groups) do
    if group.taken[1] then
      Groups.take_slots(ctx, queue.project, group.name, group.taken)
    end
    if group == skipped then
      table.insert(group.taken, group.job_id)
    end
    local wakeups = queue.wakeups
    Groups.remove(ctx, queue, group.name, group.taken)
    if group.taken[1] then
      -- Each leased job has already lowered the number of workers to wake. Removing the group's marker must not lower
      -- it again, or no worker would be woken for some other job.
      queue.wakeups = math.max(wakeups, queue.wakeups)
      Reservations.served(Groups.line(ctx, queue.project, group.name), queue)
    end
  end
  batch.steps = batch.steps - #groups
end

-- Redis stores a small sorted set as a list, which a large batch takes quadratic time to fill and to empty.
-- Adding a long member for a moment makes it switch to a skip list.
local function index_leases(key, scores_and_ids)
  if #scores_and_ids < 2 * LARGE_BATCH then
    return call('ZADD', key, unpack(scores_and_ids))
  end
  call('ZADD', key, '0', LONG_MEMBER, unpack(scores_and_ids))
  call('ZREM', key, LONG_MEMBER)
end

-- Leases entries up to the first group marker, and returns how many it used.
local function lease_entries(ctx, batch, queue, entries, count)
  local leases = { nil, nil } -- sized for one job
  local used = 0
  for n = 1, count do
    local job_id = entries[n]
    if not job_id or byte(job_id) == MARKER_BYTE or Leases.is_full(batch) then
      break
    end
    local index = lease(ctx, batch, queue, job_id)
    if index == 'leases' then
      local size = #leases
      leases[size + 1] = batch.lease_until_text
      leases[size + 2] = job_id
    elseif index == STAYS then
      Ahead.stop(batch)
      break
    elseif index then
      call('ZADD', Queues.key(ctx, index, queue), batch.lease_until_text, job_id)
    end
    used = n
  end
  if leases[1] then
    index_leases(Queues.key(ctx, 'leases', queue), leases)
  end
  return used
end

-- Leases up to `count` jobs, and with `max_score` only those that score no more than that.
-- Returns whether the queue is known to be empty afterwards.
function Leases.take(ctx, batch, queue, count, max_score)
  local key = Queues.key(ctx, 'ready', queue)
  local size_before = #batch.claims
  local empty = false
  -- Reading one entry too many shows whether the queue becomes empty.
  local entries
  if max_score then
    entries = call('ZRANGE', key, '-inf', max_score, 'BYSCORE', 'LIMIT', '0', TEXT[count + 1])
  else
    entries = call('ZRANGE', key, '0', TEXT[count])
  end
  local used = lease_entries(ctx, batch, queue, entries, count)
  local is_at_marker = used == 0 and entries[1] and byte(entries[1]) == MARKER_BYTE
  if is_at_marker and batch.is_ahead then
    Ahead.stop(batch)
  elseif is_at_marker then
    lease_from_groups(ctx, batch, queue, entries, count, max_score)
  else
    if used > 0 then
      call('ZREMRANGEBYRANK', key, '0', TEXT[used - 1])
    end
    batch.steps = batch.steps - used
    empty = not max_score and used == #entries
  end
  if max_score then
    Queues.tighten_bound(ctx, queue)
  elseif empty then
    Queues.deactivate(ctx, queue)
  end
  if batch.overdue then
    fail_overdue(ctx, batch)
  end
  if #batch.claims > size_before then
    batch.served = batch.served + #batch.claims - size_before
    if queue.unused_wakeup then
      queue.unused_wakeup = false
    end
    Index.set_timer(ctx, queue, batch.lease_until, batch.lease_until_text)
    if ctx.controls then
      Controls.recount(ctx, queue)
    end
    if Controls.is_limited(ctx, queue.kind) then
      Reservations.served(Reservations.line(ctx, 'kind', queue.kind), queue)
    end
    if ctx.controls and RateLimits.charge(ctx, queue.kind, batch.claims, size_before + 1) then
      Index.watch_rate(ctx, queue.kind, 1) -- the allowance may have grown since idle workers were last woken
    end
  end
  return empty
end

-- Returns a batch with those of the stored claims that are still live, current and within the caller's grants.
function Leases.replay(ctx, stored_claims)
  local batch = { claims = {}, contents = {}, bytes = 0 }
  for job_id, fence in stored_claims:gmatch('([^ ,]+) (%d+) [^,]*') do
    local job = Records.read(ctx, job_id)
    if job and job.fence == fence and Records.has_live_lease(ctx, job) and Auth.covers(ctx, job.project) then
      local payload = call('GET', ctx.prefix .. 'payload:' .. job_id)
      if payload then
        local expiries, trace = unpack(call('HMGET', job.key, 'expiries', 'trace'))
        local options = encode_options(job.max_attempts, job.refunded, expiries, trace, job.group, job.group_limit)
        add_to_batch(batch, job, job_id, fence, job.attempts, job.lease_until, options, payload)
      end
    end
  end
  return batch
end

return Leases
