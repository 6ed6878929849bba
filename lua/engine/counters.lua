-- The counts that no index provides, in the hash `counts:<project>`:
--
--   jobs, bytes                 stored jobs in any state, and the size of their payloads
--   finished, finished_bytes    the completed and failed ones among them
--   completed:<kind>            completed jobs
--   grouped:<kind>              jobs that wait in a group's queue
--   markers:<kind>              group markers in the ready queue
local int = require('lib.codec').int
local Counters = {}

-- A corrupt counter must not interrupt a state change, hence pcall. `shampoo doctor` repairs it.
local function increment(key, field, amount)
  if amount ~= 0 then redis.pcall('HINCRBY', key, field, amount == 1 and '1' or int(amount)) end
end

-- Changes one of the per-kind counters at once.
function Counters.add(ctx, queue, name, amount)
  increment(ctx.prefix .. 'counts:' .. queue.project, name .. ':' .. queue.kind, amount)
end

-- Counts a job as stored (1) or deleted (-1). Buffered until `flush`.
function Counters.stored(queue, sign, bytes)
  queue.jobs, queue.bytes = (queue.jobs or 0) + sign, (queue.bytes or 0) + sign * bytes
end

-- Counts a job as entering (1) or leaving (-1) a terminal state. Buffered until `flush`.
function Counters.finished(queue, sign, bytes, state)
  local finished = queue.finished or { jobs = 0, bytes = 0, completed = 0 }
  queue.finished, finished.jobs, finished.bytes = finished, finished.jobs + sign, finished.bytes + sign * bytes
  if state == 'completed' then finished.completed = finished.completed + sign end
end

function Counters.flush(ctx, queue)
  local finished = queue.finished
  if not (queue.jobs or finished) then return end
  local key = ctx.prefix .. 'counts:' .. queue.project
  if queue.jobs then
    increment(key, 'jobs', queue.jobs)
    increment(key, 'bytes', queue.bytes)
    queue.jobs, queue.bytes = nil, nil
  end
  if finished then
    increment(key, 'finished', finished.jobs)
    increment(key, 'finished_bytes', finished.bytes)
    increment(key, 'completed:' .. queue.kind, finished.completed)
    queue.finished = nil
  end
end

-- Returns the number of unfinished jobs in a project, and the size of their payloads.
function Counters.backlog(ctx, project)
  local counts = redis.call('HMGET', ctx.prefix .. 'counts:' .. project, 'jobs', 'bytes', 'finished', 'finished_bytes')
  for n = 1, #counts do counts[n] = tonumber(counts[n]) or 0 end
  local jobs, bytes, finished, finished_bytes = unpack(counts)
  return jobs - finished, bytes - finished_bytes
end

return Counters
