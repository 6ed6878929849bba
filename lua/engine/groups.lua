-- Concurrency groups: a job is claimed only while its project and group have fewer leases than its `group_limit`.
--
-- Grouped jobs wait in a queue of their own. While the first of them may run, a marker with its score, `@<group>`,
-- represents it in the ready queue. A full group therefore costs a claim nothing, however many jobs wait in it.
--
--   grouped:<project>:<kind>:<group>   waiting job IDs, scored as in the ready queue
--   group_leases:<project>:<group>     the jobs that hold the group's slots
--   group_slots:<project>              those jobs to their groups, to free the slot of a job whose hash is lost
--   group_blocked:<project>:<group>    kinds that have no marker because the group was full, by their first job's score
--   group_delays                       `<project>:<group>` by the end of its delay, until which it counts as full
--   unblocking                         groups with more blocked kinds than one step handles, and where to continue
local Codec = require('lib.codec')
local Counters = require('engine.counters')
local Queues = require('engine.queues')
local call, escape = redis.call, Codec.escape
local KINDS_PER_STEP, DELAYS_PER_STEP, MAX_MARKERS_SKIPPED = 16, 16, 100
local Groups = { MARKER = '@' }

function Groups.key(ctx, index, project, group) return ctx.prefix .. index .. ':' .. escape(project) .. ':' .. group end

function Groups.slots_key(ctx, project) return ctx.prefix .. 'group_slots:' .. project end

function Groups.queue_key(ctx, queue, group)
  return Groups.key(ctx, 'grouped', queue.project, escape(queue.kind) .. ':' .. group)
end

-- Keeps all jobs of a group from being claimed before a time. A longer delay stays in force.
function Groups.delay(ctx, project, group, ends_at)
  call('ZADD', ctx.prefix .. 'group_delays', 'GT', Codec.int(ends_at), escape(project) .. ':' .. group)
end

-- Returns when a group's delay ends, if it has one. That can be in the past until `end_delays` has run.
function Groups.delayed_until(ctx, project, group)
  return tonumber(call('ZSCORE', ctx.prefix .. 'group_delays', escape(project) .. ':' .. group))
end

function Groups.used_slots(ctx, project, group)
  if Groups.delayed_until(ctx, project, group) then return math.huge end
  return call('SCARD', Groups.key(ctx, 'group_leases', project, group))
end

-- Returns the job at a rank of a group's queue, its score and its limit.
function Groups.peek(ctx, queue_key, rank)
  local job_id, score = unpack(call('ZRANGE', queue_key, Codec.TEXT[rank], Codec.TEXT[rank], 'WITHSCORES'))
  if not job_id then return nil end
  return job_id, score, tonumber(redis.pcall('HGET', ctx.prefix .. 'job:' .. job_id, 'group_limit')) or 1
end

-- Returns the first waiting job, its score, and whether the group has a slot for it.
function Groups.head(ctx, queue, group)
  local job_id, score, limit = Groups.peek(ctx, Groups.queue_key(ctx, queue, group), 0)
  return job_id, score, job_id and Groups.used_slots(ctx, queue.project, group) < limit
end

-- Adds, moves or removes the group's marker to match its first waiting job.
function Groups.update_marker(ctx, queue, group)
  local job_id, score, has_slot = Groups.head(ctx, queue, group)
  local blocked = Groups.key(ctx, 'group_blocked', queue.project, group)
  if job_id and not has_slot then call('ZADD', blocked, score, queue.kind) else call('ZREM', blocked, queue.kind) end
  if has_slot then
    Counters.add(ctx, queue, 'markers', call('ZADD', Queues.key(ctx, 'ready', queue), score, Groups.MARKER .. group))
    Queues.activate(ctx, queue, score)
    queue.wakeups = queue.wakeups + 1
  elseif Queues.remove(ctx, queue, Groups.MARKER .. group) then
    Counters.add(ctx, queue, 'markers', -1)
  end
end

-- Returns the score of the first ungrouped job of a priority, or else the end of that priority's scores.
local function ungrouped_front(ctx, queue, start)
  local key, stop = Queues.key(ctx, 'ready', queue), Codec.int(start + Queues.PRIORITY_STEP)
  for _, entry in ipairs(call('ZRANGE', key, Codec.int(start), stop, 'BYSCORE', 'LIMIT', 0, MAX_MARKERS_SKIPPED)) do
    if entry:sub(1, 1) ~= Groups.MARKER then return call('ZSCORE', key, entry) end
  end
  return stop
end

-- Returns the score for a claimed job that moves to a group: behind that group's older jobs, but ahead of the ungrouped
-- backlog. This approximates its old score, which is not stored because that would make every job more expensive.
function Groups.score_after_move(ctx, queue, group, priority)
  local start = -priority * Queues.PRIORITY_STEP
  queue.fronts = queue.fronts or {} -- cached for this call
  queue.fronts[priority] = queue.fronts[priority] or ungrouped_front(ctx, queue, start)
  local last = call('ZRANGE', Groups.queue_key(ctx, queue, group), '(' .. queue.fronts[priority], Codec.int(start),
    'BYSCORE', 'REV', 'LIMIT', '0', '1', 'WITHSCORES')[2]
  return (tonumber(last) or start) + 1
end

-- Adds a waiting job.
function Groups.push(ctx, queue, group, job_id, score)
  local key = Groups.queue_key(ctx, queue, group)
  Counters.add(ctx, queue, 'grouped', call('ZADD', key, Codec.int(score), job_id))
  if call('ZRANK', key, job_id) > 0 then return end
  Queues.register(ctx, queue)
  Groups.update_marker(ctx, queue, group)
end

-- Removes any number of waiting jobs.
function Groups.remove(ctx, queue, group, job_ids)
  local key = Groups.queue_key(ctx, queue, group)
  if job_ids[1] then Counters.add(ctx, queue, 'grouped', -call('ZREM', key, unpack(job_ids))) end
  Groups.update_marker(ctx, queue, group)
end

-- Markers of the group's other kinds stay in their queues. The claim that meets one checks it again.
function Groups.take_slots(ctx, project, group, job_ids)
  local fields = {}
  for n, job_id in ipairs(job_ids) do fields[2 * n - 1], fields[2 * n] = job_id, group end
  call('SADD', Groups.key(ctx, 'group_leases', project, group), unpack(job_ids))
  call('HSET', Groups.slots_key(ctx, project), unpack(fields))
end

-- Restores the markers of blocked kinds, in order. Returns whether some were left for `continue_unblocking`.
local function unblock(ctx, project, group, cursor)
  local name = escape(project) .. ':' .. group
  local key = ctx.prefix .. 'group_blocked:' .. name
  local kinds = call('ZRANGE', key, cursor, '+inf', 'BYSCORE', 'LIMIT', 0, KINDS_PER_STEP, 'WITHSCORES')
  for n = 1, #kinds, 2 do Groups.update_marker(ctx, Queues.get(ctx, project, kinds[n]), group) end
  if #kinds < 2 * KINDS_PER_STEP then return false end
  -- Kinds can share a score, so the next step skips the last one only if that kind is still listed.
  local last_kind, last_score = kinds[#kinds - 1], kinds[#kinds]
  call('HSET', ctx.prefix .. 'unblocking', name, (call('ZSCORE', key, last_kind) and '(' or '') .. last_score)
  return true
end

-- Returns whether work was left for `continue_unblocking`.
function Groups.free_slots(ctx, project, group, job_ids)
  call('HDEL', Groups.slots_key(ctx, project), unpack(job_ids))
  local freed = call('SREM', Groups.key(ctx, 'group_leases', project, group), unpack(job_ids)) > 0
  return freed and unblock(ctx, project, group, '-inf')
end

-- Ends a group's delay early. Returns whether work was left for `continue_unblocking`.
function Groups.end_delay(ctx, project, group)
  call('ZREM', ctx.prefix .. 'group_delays', escape(project) .. ':' .. group)
  return unblock(ctx, project, group, '-inf')
end

-- Ends some of the delays that are over. Returns when the next one ends.
function Groups.end_delays(ctx)
  local key = ctx.prefix .. 'group_delays'
  for _ = 1, DELAYS_PER_STEP do
    local name, ends_at = unpack(call('ZRANGE', key, '0', '0', 'WITHSCORES'))
    if not name or tonumber(ends_at) > ctx.now then return tonumber(ends_at) or math.huge end
    local project, group = Codec.split(name)
    call('ZREM', key, name)
    unblock(ctx, project, group, '-inf')
  end
  return 0
end

-- Does one step of the work that `free_slots` or `end_delays` left. Returns whether there may be more.
function Groups.continue_unblocking(ctx)
  local key = ctx.prefix .. 'unblocking'
  if call('EXISTS', key) == 0 then return false end
  local name, cursor = unpack(call('HRANDFIELD', key, '1', 'WITHVALUES'))
  local project, group = Codec.split(name)
  call('HDEL', key, name)
  unblock(ctx, project, group, cursor)
  return true
end

return Groups
