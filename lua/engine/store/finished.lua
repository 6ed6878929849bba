-- The indexes of finished jobs, from which retention.lua deletes.
--
--   finished:<state>      the completed or failed jobs of all projects, by the number of their last event
--   finished:never_ran    the same for the failed jobs that never ran, which are not in `finished:failed`
--   readers:<parent>      the unfinished jobs that depend on a job, and so may read it; scored 1 if they accept its
--                         failure, or else 0
--   held                  finished jobs that were due for deletion but have readers, scored as in `finished`
--
-- The profile's hash has the total sizes: `<state>_bytes`, of which `<state>_held_bytes` are held.
-- Held jobs count against no limit, so one slow dependent cannot push out everyone else's results.
local Codec = require('lib.codec')
local Dependencies = require('engine.store.dependencies')
local Queues = require('engine.store.queues')

local call = redis.call
local try_call = redis.pcall
local int = Codec.int
-- A large job asks for retention steps of its own, because hundreds of small ones may have to go to make room for it.
local LARGE_JOB_BYTES = 8192
local BYTES_PER_STEP = 65536
local SMALL_JOB_BYTES = 512 -- up to this size, the step of every hundredth event makes enough room
local Finished = {}

function Finished.key(ctx, index)
  return ctx.prefix .. 'finished:' .. index
end

-- Returns the index for a job that has finished in this state: 'completed', 'failed' or 'never_ran'.
--
-- A job has run if it ever used an attempt, even before a requeue. The latest attempt leaves an `owner`, and earlier
-- ones an `attempt_log`. A deferred claim leaves neither.
function Finished.index_for(job, state)
  if state == 'completed' or job.owner then
    return state
  end
  local owner, attempt_log, lane_id, unique_key =
    unpack(call('HMGET', job.key, 'owner', 'attempt_log', 'lane_id', 'unique_key'))
  if owner or attempt_log then
    return 'failed'
  end
  -- This is a step of a lane. Deleting it early would undo its cancellation, because `shampoo conduct` creates the
  -- steps that it does not find.
  if lane_id and unique_key then
    return 'failed'
  end
  return 'never_ran'
end

function Finished.readers_key(ctx, parent_id)
  return ctx.prefix .. 'readers:' .. parent_id
end

function Finished.reader_score(job, parent_id)
  return Dependencies.accepts_failure(job, parent_id) and 1 or 0
end

-- Keeps the outcomes of a job's parents for as long as it is unfinished.
function Finished.hold_parents(ctx, job)
  for parent_id in Dependencies.parents(job) do
    local key = ctx.prefix .. 'job:' .. parent_id
    if try_call('HEXISTS', key, 'state') == 1 then -- the parent of a retried job may be gone
      call('ZADD', Finished.readers_key(ctx, parent_id), Finished.reader_score(job, parent_id), job.id)
      call('HSET', key, 'extended', '1', 'has_dependents', '1')
    end
  end
end

-- A failed job is read only by the dependents that accept its failure.
function Finished.has_readers(ctx, job_id, state)
  local key = Finished.readers_key(ctx, job_id)
  if state ~= 'failed' then
    return call('EXISTS', key) == 1
  end
  return try_call('ZRANGE', key, '1', '1', 'BYSCORE', 'LIMIT', '0', '1')[1] ~= nil
end

-- Sets aside a job that has readers. The caller removes it from its index.
function Finished.hold(ctx, job_id, state, last_event, bytes)
  if call('ZADD', ctx.prefix .. 'held', last_event, job_id) == 0 then
    return
  end
  try_call('HINCRBY', ctx.profile_key, state .. '_held_bytes', int(bytes))
end

local function remove_held(ctx, job_id, state, bytes)
  local held = ctx.prefix .. 'held'
  if call('ZREM', held, job_id) == 0 then
    return
  end
  if call('EXISTS', held) == 1 then
    return try_call('HINCRBY', ctx.profile_key, state .. '_held_bytes', int(-bytes))
  end
  call('HDEL', ctx.profile_key, 'completed_held_bytes', 'failed_held_bytes')
end

-- Makes a held job subject to the limits again, unless it still has readers. It is old, so it is among the next to go.
local function release(ctx, job_id)
  local last_event = call('ZSCORE', ctx.prefix .. 'held', job_id)
  if not last_event then
    return
  end
  local job = { key = ctx.prefix .. 'job:' .. job_id }
  local state, bytes = unpack(try_call('HMGET', job.key, 'state', 'bytes'))
  -- Retention drops the entry if the job is damaged.
  if state ~= 'failed' then
    state = 'completed'
  end
  if Finished.has_readers(ctx, job_id, state) then
    return
  end
  local index = Finished.index_for(job, state)
  call('ZADD', Finished.key(ctx, index), last_event, job_id)
  remove_held(ctx, job_id, state, tonumber(bytes) or 0)
end

local function release_parents(ctx, job)
  for parent_id in Dependencies.parents(job) do
    if try_call('ZREM', Finished.readers_key(ctx, parent_id), job.id) == 1 then
      release(ctx, parent_id)
    end
  end
end

local function request_steps(ctx, bytes)
  ctx.steps_due = (ctx.steps_due or 0) + math.ceil(bytes / BYTES_PER_STEP)
end

-- Indexes a job that has finished with this event. A completed one is buffered until `flush`.
function Finished.add(ctx, queue, job, state, event)
  if state == 'failed' then
    call('ZADD', Queues.key(ctx, 'failed', queue), event, job.id)
    local index = Finished.index_for(job, state)
    call('ZADD', Finished.key(ctx, index), event, job.id)
  else
    if not queue.completed then
      queue.completed = {}
    end
    local size = #queue.completed
    queue.completed[size + 1] = event
    queue.completed[size + 2] = job.id
  end
  if job.after or job.after_any then
    release_parents(ctx, job)
  end
  if job.bytes >= LARGE_JOB_BYTES then
    request_steps(ctx, job.bytes)
  end
end

-- Has finished jobs give way to a new one, with a step per 64 KiB of payloads. The number of the job's event spreads
-- the steps without a counter: among jobs of 4 KiB, every 16th asks for one.
function Finished.make_room(ctx, bytes, event)
  if bytes <= SMALL_JOB_BYTES then
    return
  end
  local jobs_per_step = math.max(1, math.floor(BYTES_PER_STEP / bytes))
  if event % jobs_per_step == 0 then
    request_steps(ctx, bytes)
  end
end

function Finished.flush(ctx, queue)
  local completed = queue.completed
  queue.completed = nil
  call('ZADD', Finished.key(ctx, 'completed'), unpack(completed))
end

-- Takes a failed job out of the indexes, because it is retried.
function Finished.remove_failed(ctx, queue, job)
  ctx.is_retry = true
  call('ZREM', Queues.key(ctx, 'failed', queue), job.id)
  call('ZREM', Finished.key(ctx, 'failed'), job.id)
  call('ZREM', Finished.key(ctx, 'never_ran'), job.id)
  if job.has_dependents then
    remove_held(ctx, job.id, 'failed', job.bytes)
  end
  if job.after or job.after_any then
    Finished.hold_parents(ctx, job)
  end
end

return Finished
