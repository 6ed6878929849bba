-- Queues of claimable jobs, one per project and kind, and the indexes that lead a claim to them. Each of these Redis
-- keys is a sorted set:
--
--   ready:<project>:<kind>   job IDs and group markers (see groups.lua), by priority and then arrival
--   kinds:<project>          the kinds whose queue is not empty, by the queue's first score. The score may be too low,
--                            so that a claim of one kind need not update it
--   rotation:<kind>          the projects whose queue of the kind is not empty, in round-robin order. The key
--                            `rotation:`, without a kind, has the projects with a non-empty queue of any kind
--   queues                   the name, `<project>:<kind>`, of every queue that has jobs in any state
--
-- Arrival order is given by a sequence number, the position. Timestamps would not do, because the clock can step back.
-- A position is the sum of two counters: the number of the newest event, and the profile's `offset`. Each new position
-- increments one of the two. A job's score is its position minus 2^45 times its priority.
-- For example, at position 900, priority 0 scores 900, and priority 1 scores 900 - 2^45, which comes first.
--
-- The fields of `queue`, the table that `Queues.get` returns, under the module that owns them. It lasts for one call.
-- Buffers collect the changes of a whole chunk, so that index.lua can write them with fewer commands.
--
-- queues.lua
--   name, project, kind   its identity
--   pushed                a buffer of scores and job IDs for `ready`
-- index.lua
--   created               a buffer of new jobs
--   leases, last_leases   buffers of the jobs whose leases have ended
--   ended_by_group        a buffer of the same jobs by group, whose slots become free
--   wakeups               how many idle workers to wake after the call. Whatever makes a job claimable adds one, and
--                         leases.lua subtracts one for each job that it takes
-- counters.lua
--   jobs, bytes, finished, finished_bytes, failed, failed_bytes   buffered changes of the counts
-- finished.lua
--   completed             a buffer of completed jobs
-- metrics.lua
--   metrics               buffered counts and durations
-- controls.lua
--   freed_slots           how many slots of the kind's concurrency limit this call has freed in the queue
-- passing.lua
--   searches              how often the claim has searched for the end of a cancelled batch
--   passed_to, is_passed  the score after which a claim continues because of a cancelled batch, and whether it has
--                         found nothing to take there
-- idle_workers.lua
--   unused_wakeup         whether the caller was woken for this queue; leases.lua clears it if the caller takes a job,
--                         unless a customer's rate has kept other workers from being woken
-- reservations.lua
--   is_contested          whether this call has left a slot for the queue's idle worker
-- subscriptions.lua
--   subscriptions         a cache of the subscriptions that include the queue
-- groups.lua
--   fronts                a cache of the score of the first ungrouped job, by priority
local Codec = require('lib.codec')
local Events = require('lib.events')
local Memo = require('lib.memo')

local call = redis.call
local format = string.format
local int = Codec.int
local unpack = unpack
local ESCAPED = Memo.new(Codec.escape)
local NUMBER = Codec.NUMBER
-- The range of scores for one priority. With 201 priorities, every score is still exact as a double.
local PRIORITY_STEP = 2 ^ 45
-- The most projects that `park` hides, which bounds the work of `unpark_all`. Further projects stay in the rotation,
-- where claims have to skip them one by one.
local MAX_PARKED = 10000
local Queues = { PRIORITY_STEP = PRIORITY_STEP, PARKED = 2 ^ 52, MARKER = '@' }

-- Returns the table that represents a queue during this script call, and creates it on first use. The table buffers
-- changes to the queue until index.lua writes them.
function Queues.get(ctx, project, kind)
  local last = ctx.last_queue
  local queues = ctx.queues
  if last and last.project == project and last.kind == kind then
    return last
  end
  local name = ESCAPED[project] .. ':' .. kind
  local queue = queues and queues[name]
  if not queue then
    queue = { name = name, project = project, kind = kind, wakeups = 0, pushed = false }
    if queues then
      queues[#queues + 1] = queue
    else
      ctx.queues = { queue }
    end
  end
  -- Index the queues by name only once a call uses a second one. Most calls use just one.
  if last then
    queues[last.name] = last
  end
  ctx.last_queue = queue
  return queue
end

-- Returns the key of one of a queue's indexes.
function Queues.key(ctx, index, queue)
  return ctx.prefix .. index .. ':' .. queue.name
end

-- Returns the lowest score in an index, or nil if it is empty.
function Queues.first_score(key)
  return tonumber(call('ZRANGE', key, '0', '0', 'WITHSCORES')[2])
end

-- Returns a score that sorts after all earlier ones of the same priority.
function Queues.next_score(ctx, priority)
  ctx.offset = ctx.offset + 1
  ctx.offset_changed = true
  return Events.newest(ctx) + ctx.offset - (priority or 0) * PRIORITY_STEP
end

function Queues.register(ctx, queue)
  call('ZADD', ctx.prefix .. 'queues', '0', queue.name)
end

-- Makes a queue visible to claims after an entry with this score was added.
function Queues.activate(ctx, queue, score)
  if call('ZADD', ctx.prefix .. 'kinds:' .. queue.project, 'LT', score, queue.kind) == 0 then
    return
  end
  local back = int(Queues.next_score(ctx))
  call('ZADD', ctx.prefix .. 'rotation:' .. queue.kind, 'NX', back, queue.project)
  -- With LT, a project that is already in the rotation keeps its place. A parked project (see `park`) has the highest
  -- possible score, so it rejoins at the back.
  call('ZADD', ctx.prefix .. 'rotation:', 'LT', back, queue.project)
  Queues.register(ctx, queue)
end

-- Hides a project in `rotation:`, the rotation for claims that accept any kind, by giving it the score PARKED. Call it
-- when limits block every kind that the project has waiting. Claims still reach the project through `rotation:<kind>`.
-- Without parking, if 1,000 projects waited for one limit, each claim that accepts any kind would visit them all.
function Queues.park(ctx, project)
  local key = ctx.prefix .. 'rotation:'
  local parked = int(Queues.PARKED)
  if call('ZCOUNT', key, parked, parked) < MAX_PARKED then
    call('ZADD', key, 'XX', parked, project)
  end
end

-- Moves the parked projects to the back of the rotation. Call it when a kind's concurrency or rate limit is removed.
function Queues.unpark_all(ctx)
  local key = ctx.prefix .. 'rotation:'
  local parked = int(Queues.PARKED)
  for _, project in ipairs(call('ZRANGE', key, parked, parked, 'BYSCORE', 'LIMIT', '0', int(MAX_PARKED))) do
    call('ZADD', key, int(Queues.next_score(ctx)), project)
  end
end

-- Hides an empty queue from claims.
function Queues.deactivate(ctx, queue)
  local kinds = ctx.prefix .. 'kinds:' .. queue.project
  call('ZREM', kinds, queue.kind)
  call('ZREM', ctx.prefix .. 'rotation:' .. queue.kind, queue.project)
  if call('EXISTS', kinds) == 0 then
    call('ZREM', ctx.prefix .. 'rotation:', queue.project)
  end
end

-- Sets the queue's score in the sorted set `kinds:<project>` to the score of its first entry. The stored score can be
-- too low after entries were removed. If the queue is empty, hides it from claims instead.
function Queues.tighten_bound(ctx, queue)
  local score = call('ZRANGE', Queues.key(ctx, 'ready', queue), '0', '0', 'WITHSCORES')[2]
  if not score then
    return Queues.deactivate(ctx, queue)
  end
  call('ZADD', ctx.prefix .. 'kinds:' .. queue.project, score, queue.kind)
end

-- Adds a job. The write is buffered until `flush`.
function Queues.push(queue, job_id, score)
  local text = format('%d', score)
  local pushed = queue.pushed
  queue.wakeups = queue.wakeups + 1
  if not pushed then
    queue.pushed = { text, job_id }
    return
  end
  local size = #pushed
  pushed[size + 1] = text
  pushed[size + 2] = job_id
  if score < NUMBER[pushed[1]] then -- keep the lowest score first, for `flush`
    pushed[size + 1] = pushed[1]
    pushed[size + 2] = pushed[2]
    pushed[1] = text
    pushed[2] = job_id
  end
end

function Queues.flush(ctx, queue)
  local pushed = queue.pushed
  if not pushed then
    return
  end
  queue.pushed = false
  call('ZADD', ctx.prefix .. 'ready:' .. queue.name, unpack(pushed))
  Queues.activate(ctx, queue, pushed[1])
end

-- Removes an entry, and returns whether it was there.
function Queues.remove(ctx, queue, entry)
  Queues.flush(ctx, queue)
  local key = Queues.key(ctx, 'ready', queue)
  if call('ZREM', key, entry) == 0 then
    return false
  end
  if call('EXISTS', key) == 0 then
    Queues.deactivate(ctx, queue)
  end
  return true
end

return Queues
