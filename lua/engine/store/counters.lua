-- Keeps the counts that no index provides. They are in the hash `counts:<project>`:
--
--   jobs, bytes                 stored jobs in any state, and the size of their payloads, errors, values and results
--   finished, finished_bytes    the completed and failed ones among them
--   completed:<kind>            completed jobs
--   grouped:<kind>              jobs that wait in a group's queue
--   markers:<kind>              group markers in the ready queue
local TEXT = require('lib.codec').TEXT

local try_call = redis.pcall
local Counters = {}

-- A corrupt counter must not interrupt a state change, hence pcall. `shampoo doctor` repairs it.
local function increment(key, field, amount)
  if amount ~= 0 then
    try_call('HINCRBY', key, field, TEXT[amount])
  end
end

-- Adds `amount` to the counter `<name>:<kind>`. Unlike the changes below, this is written immediately.
function Counters.add(ctx, queue, name, amount)
  increment(ctx.prefix .. 'counts:' .. queue.project, name .. ':' .. queue.kind, amount)
end

-- Counts the growth of an unfinished job, whose `bytes` and event the caller writes as for `resize`. Not buffered.
function Counters.add_bytes(ctx, project, growth)
  increment(ctx.prefix .. 'counts:' .. project, 'bytes', growth)
end

-- Counts a job as stored (1) or deleted (-1). Buffered until `flush`.
function Counters.stored(queue, sign, bytes)
  queue.jobs = (queue.jobs or 0) + sign
  queue.bytes = (queue.bytes or 0) + sign * bytes
end

-- Adds `growth` bytes to the size of an unfinished job, and returns `growth` as text. The caller must record it in the
-- job's event, so that `shampoo doctor` can work out the earlier size of a job that changes during a recount.
function Counters.resize(queue, job, growth)
  job.bytes = job.bytes + growth
  redis.call('HSET', job.key, 'bytes', TEXT[job.bytes])
  queue.jobs = queue.jobs or 0
  queue.bytes = (queue.bytes or 0) + growth
  return TEXT[growth]
end

-- Counts a job as entering (1) or leaving (-1) a terminal state. Buffered until `flush`.
function Counters.finished(queue, sign, bytes, state)
  queue.finished = (queue.finished or 0) + sign
  queue.finished_bytes = (queue.finished_bytes or 0) + sign * bytes
  if state ~= 'failed' then
    return
  end
  queue.failed = (queue.failed or 0) + sign
  queue.failed_bytes = (queue.failed_bytes or 0) + sign * bytes
end

function Counters.flush(ctx, queue)
  local key = ctx.prefix .. 'counts:' .. queue.project
  local jobs = queue.jobs
  local bytes = queue.bytes
  if jobs then
    try_call('HINCRBY', key, 'jobs', TEXT[jobs])
    if bytes ~= 0 then
      try_call('HINCRBY', key, 'bytes', TEXT[bytes])
    end
    queue.jobs = nil
    queue.bytes = nil
  end
  if queue.finished then
    increment(key, 'finished', queue.finished)
    increment(key, 'finished_bytes', queue.finished_bytes)
    increment(key, 'completed:' .. queue.kind, queue.finished - (queue.failed or 0))
    increment(ctx.profile_key, 'completed_bytes', queue.finished_bytes - (queue.failed_bytes or 0))
    queue.finished = nil
    queue.finished_bytes = nil
    -- Clear the `failed` fields only if they are set. In Lua, assigning nil to an absent field can grow the table.
    if queue.failed then
      increment(ctx.profile_key, 'failed_bytes', queue.failed_bytes)
      queue.failed = nil
      queue.failed_bytes = nil
    end
  end
end

-- Returns the number of unfinished jobs in a project, and their size.
function Counters.backlog(ctx, project)
  local counts = redis.call('HMGET', ctx.prefix .. 'counts:' .. project, 'jobs', 'bytes', 'finished', 'finished_bytes')
  for n = 1, #counts do
    counts[n] = tonumber(counts[n]) or 0
  end
  local jobs, bytes, finished, finished_bytes = unpack(counts)
  return jobs - finished, bytes - finished_bytes
end

return Counters
