-- Concurrency groups: a job is claimed only while its project and group have fewer leases than its `group_limit`.
--
-- Grouped jobs wait in a queue of their own. While the first of them may run, a marker with its score, `@<group>`,
-- represents it in the ready queue. A full group therefore costs a claim nothing, however many jobs wait in it.
--
--   grouped:<project>:<kind>:<group>   waiting job IDs, scored as in the ready queue
--   group_leases:<project>:<group>     the jobs that hold the group's slots
--   group_slots:<project>              those jobs to their groups, to free the slot of a job whose hash is lost
--   group_blocked:<project>:<group>    kinds that have no marker because the group was full, by their first job's score
--   unblocking                         groups with more blocked kinds than one step handles, and where to continue
local Codec = require('lib.codec')
local Counters = require('engine.counters')
local Queues = require('engine.queues')
local call, escape = redis.call, Codec.escape
local KINDS_PER_STEP = 16
local Groups = { MARKER = '@' }

function Groups.key(ctx, index, project, group) return ctx.prefix .. index .. ':' .. escape(project) .. ':' .. group end

function Groups.slots_key(ctx, project) return ctx.prefix .. 'group_slots:' .. project end

function Groups.queue_key(ctx, queue, group)
  return Groups.key(ctx, 'grouped', queue.project, escape(queue.kind) .. ':' .. group)
end

-- Returns the first waiting job, its score, and whether the group has a slot for it.
function Groups.head(ctx, queue, group)
  local job_id, score = unpack(call('ZRANGE', Groups.queue_key(ctx, queue, group), '0', '0', 'WITHSCORES'))
  if not job_id then return nil end
  local limit = tonumber(redis.pcall('HGET', ctx.prefix .. 'job:' .. job_id, 'group_limit')) or 1
  return job_id, score, call('SCARD', Groups.key(ctx, 'group_leases', queue.project, group)) < limit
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

-- Adds a job at the back of its priority.
function Groups.push(ctx, queue, group, job_id, priority)
  local key = Groups.queue_key(ctx, queue, group)
  Counters.add(ctx, queue, 'grouped', call('ZADD', key, Codec.int(Queues.next_score(ctx, priority)), job_id))
  if call('ZRANK', key, job_id) > 0 then return end
  Queues.register(ctx, queue)
  Groups.update_marker(ctx, queue, group)
end

-- Removes a waiting job.
function Groups.remove(ctx, queue, group, job_id)
  Counters.add(ctx, queue, 'grouped', -call('ZREM', Groups.queue_key(ctx, queue, group), job_id))
  Groups.update_marker(ctx, queue, group)
end

-- Markers of the group's other kinds stay in their queues. The claim that meets one checks it again.
function Groups.take_slot(ctx, project, group, job_id)
  call('SADD', Groups.key(ctx, 'group_leases', project, group), job_id)
  call('HSET', Groups.slots_key(ctx, project), job_id, group)
end

-- Restores the markers of blocked kinds, in order. Returns whether some were left for `continue_unblocking`.
local function unblock(ctx, project, group, cursor)
  local name = escape(project) .. ':' .. group
  local key = ctx.prefix .. 'group_blocked:' .. name
  local kinds = call('ZRANGE', key, cursor, '+inf', 'BYSCORE', 'LIMIT', 0, KINDS_PER_STEP, 'WITHSCORES')
  for n = 1, #kinds, 2 do Groups.update_marker(ctx, Queues.get(ctx, project, kinds[n]), group) end
  if #kinds < 2 * KINDS_PER_STEP then return false end
  local last_score = kinds[#kinds]
  call('HSET', ctx.prefix .. 'unblocking', name, '(' .. last_score)
  return true
end

-- Returns whether work was left for `continue_unblocking`.
function Groups.free_slot(ctx, project, group, job_id)
  call('HDEL', Groups.slots_key(ctx, project), job_id)
  local freed = call('SREM', Groups.key(ctx, 'group_leases', project, group), job_id) == 1
  return freed and unblock(ctx, project, group, '-inf')
end

-- Does one step of the work that `free_slot` left. Returns whether there may be more.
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
