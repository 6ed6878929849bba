-- The indexes of finished jobs, from which engine.retention deletes.
--
--   finished:<state>      the completed or failed jobs of all projects, by the number of their last event
--   readers:<parent>      the unfinished jobs that depend on a job, and so may read its result
--   held                  completed jobs that were due for deletion but have readers, scored as in `finished`
--
-- The profile's hash has the total sizes: `completed_bytes`, of which `held_bytes` are held, and `failed_bytes`.
-- Held jobs count against no limit, so one slow dependent cannot push out everyone else's results.
local Codec = require('lib.codec')
local Queues = require('engine.queues')
local call, try_call, int = redis.call, redis.pcall, Codec.int
local BYTES_PER_STEP = 65536
local Finished = {}

function Finished.key(ctx, state) return ctx.prefix .. 'finished:' .. state end

function Finished.readers_key(ctx, parent_id) return ctx.prefix .. 'readers:' .. parent_id end

-- Keeps the results of a job's parents for as long as it is unfinished. `after` has their IDs.
function Finished.hold_parents(ctx, job_id, after)
  for parent_id in after:gmatch('%S+') do
    local key = ctx.prefix .. 'job:' .. parent_id
    if try_call('HEXISTS', key, 'state') == 1 then -- the parent of a retried job may be gone
      call('SADD', Finished.readers_key(ctx, parent_id), job_id)
      call('HSET', key, 'extended', '1', 'has_dependents', '1')
    end
  end
end

function Finished.has_readers(ctx, job_id) return call('EXISTS', Finished.readers_key(ctx, job_id)) == 1 end

-- Sets aside a job that has readers. The caller removes it from `finished:completed`.
function Finished.hold(ctx, job_id, last_event, bytes)
  if call('ZADD', ctx.prefix .. 'held', last_event, job_id) == 0 then return end
  try_call('HINCRBY', ctx.profile_key, 'held_bytes', int(bytes))
end

-- Makes a held job subject to the limits again. It is old, so it is among the next to go.
local function release(ctx, job_id)
  local held = ctx.prefix .. 'held'
  local last_event = call('ZSCORE', held, job_id)
  if not last_event then return end
  call('ZADD', Finished.key(ctx, 'completed'), last_event, job_id)
  call('ZREM', held, job_id)
  if call('EXISTS', held) == 0 then return call('HDEL', ctx.profile_key, 'held_bytes') end
  local bytes = tonumber(try_call('HGET', ctx.prefix .. 'job:' .. job_id, 'bytes')) or 0
  try_call('HINCRBY', ctx.profile_key, 'held_bytes', int(-bytes))
end

local function release_parents(ctx, job)
  for parent_id in job.after:gmatch('%S+') do
    local was_reader = try_call('SREM', Finished.readers_key(ctx, parent_id), job.id) == 1
    if was_reader and not Finished.has_readers(ctx, parent_id) then release(ctx, parent_id) end
  end
end

-- Indexes a job that has finished with this event. A completed one is buffered until `flush`.
function Finished.add(ctx, queue, job, state, event)
  if state == 'failed' then
    call('ZADD', Queues.key(ctx, 'failed', queue), event, job.id)
    call('ZADD', Finished.key(ctx, state), event, job.id)
  else
    if not queue.completed then queue.completed = {} end
    local size = #queue.completed
    queue.completed[size + 1], queue.completed[size + 2] = event, job.id
  end
  if job.after then release_parents(ctx, job) end
  if job.bytes >= BYTES_PER_STEP then ctx.steps_due = (ctx.steps_due or 0) + math.floor(job.bytes / BYTES_PER_STEP) end
end

function Finished.flush(ctx, queue)
  local completed = queue.completed
  queue.completed = nil
  call('ZADD', Finished.key(ctx, 'completed'), unpack(completed))
end

-- Takes a failed job out of the indexes, because it is retried.
function Finished.remove_failed(ctx, queue, job)
  call('ZREM', Queues.key(ctx, 'failed', queue), job.id)
  call('ZREM', Finished.key(ctx, 'failed'), job.id)
  if job.after then Finished.hold_parents(ctx, job.id, job.after) end
end

return Finished
