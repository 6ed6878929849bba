-- Stores the log output of jobs.
--
--   log:<job ID>           a stream of `attempt`, `at` and `text`, with the IDs `<fence>-<sequence>`
--   logs:<project>         a sorted set of the jobs that have a log, scored by the time of the last append
--   log_sizes:<project>    a hash from job ID to the size of that job's log. The special field `*` holds the project's
--                          total, which is compared with `keep_log_bytes`
--
-- A job that has written a log has the field `log` in its hash: `whole`, or `trimmed` once an entry has been deleted.
-- Retention reads this field with the job's other fields, so it needs no extra command for a job without a log.
--
-- Every entry and every log counts as at least a minimum size, however small it is. That bounds how many entries or
-- logs one append has to delete to make room.
local Codec = require('lib.codec')
local Limits = require('limits')
local Memory = require('lib.memory')

local call = redis.call
local try_call = redis.pcall
local int = Codec.int
local max = math.max
-- The most logs that one append deletes. This is more than it needs for its own entry, so that a project gradually gets
-- back under a `keep_log_bytes` that was lowered.
local MAX_EVICTIONS = 32
local ENTRIES_PER_READ = 16
local Logs = { TOTAL = '*' }

function Logs.key(ctx, job_id)
  return ctx.prefix .. 'log:' .. job_id
end

function Logs.index_key(ctx, project)
  return ctx.prefix .. 'logs:' .. project
end

function Logs.sizes_key(ctx, project)
  return ctx.prefix .. 'log_sizes:' .. project
end

-- Returns how many bytes a log of `size` bytes counts toward `keep_log_bytes`. `size` is falsy if there is no log.
function Logs.charge(size)
  return size and max(size, Limits.log_charge) or 0
end

local function size_of(text)
  return max(#text, Limits.log_entry_charge)
end

-- Iterates over a log's entries from the oldest, from the one after an ID, or backwards from the newest.
function Logs.entries(key, after_id, backwards)
  local page = {}
  local position = 0
  local last_id = after_id
  return function()
    if position == #page then
      local start = last_id and '(' .. last_id or backwards and '+' or '-'
      -- Read one entry first, and then larger pages. Most callers need only a few entries, and entries can be large.
      local count = int(math.min(ENTRIES_PER_READ, 2 * #page + 1))
      page = call(backwards and 'XREVRANGE' or 'XRANGE', key, start, backwards and '-' or '+', 'COUNT', count)
      position = 0
    end
    if not page[position + 1] then
      return nil
    end
    position = position + 1
    local id, fields = unpack(page[position])
    local text = fields[6] or ''
    last_id = id
    return { id = id, attempt = fields[2] or '', at = fields[4] or '', text = text, size = size_of(text) }
  end
end

-- Deletes a job's log. Ignores errors from the keys `logs:<project>` and `log_sizes:<project>`, so that a corrupt key
-- cannot prevent the deletion of the log or its job.
function Logs.delete(ctx, project, job_id)
  local index = Logs.index_key(ctx, project)
  local sizes = Logs.sizes_key(ctx, project)
  call('UNLINK', Logs.key(ctx, job_id))
  try_call('ZREM', index, job_id)
  if call('EXISTS', index) == 0 then
    return call('UNLINK', sizes)
  end
  local size = tonumber(try_call('HGET', sizes, job_id))
  if not size then
    return
  end
  call('HDEL', sizes, job_id)
  try_call('HINCRBY', sizes, Logs.TOTAL, int(-Logs.charge(size)))
end

local function mark(ctx, job_id, state)
  local key = ctx.prefix .. 'job:' .. job_id
  local stored = try_call('HMGET', key, 'state', 'log')
  if stored[1] and stored[2] ~= 'trimmed' and stored[2] ~= state then
    call('HSET', key, 'log', state)
  end
end

-- Deletes a project's least recently written logs until the rest take up at most `max_bytes`. Deletes at most
-- MAX_EVICTIONS logs, and keeps the log of the job `spared_id`.
local function evict(ctx, project, max_bytes, spared_id)
  for _ = 1, MAX_EVICTIONS do
    if (tonumber(call('HGET', Logs.sizes_key(ctx, project), Logs.TOTAL)) or 0) <= max_bytes then
      return
    end
    local oldest = call('ZRANGE', Logs.index_key(ctx, project), '0', '1')
    local job_id = oldest[oldest[1] == spared_id and 2 or 1]
    if not job_id then
      return
    end
    Logs.delete(ctx, project, job_id)
    mark(ctx, job_id, 'trimmed')
  end
end

-- Returns how many of a log's oldest entries must go for `size` to be at most `max_bytes`, and the size that is left.
local function count_excess(key, size, max_bytes)
  local count = 0
  local next_entry = Logs.entries(key)
  while size > max_bytes do
    local entry = next_entry()
    if not entry then
      break
    end
    count = count + 1
    size = size - entry.size
  end
  return count, max(size, 0)
end

local function is_newest(key, fence, sequence)
  local newest = Logs.entries(key, nil, true)()
  if not newest then
    return true
  end
  local last_fence, last_sequence = newest.id:match('^(%d+)-(%d+)$')
  if last_fence == fence then
    return tonumber(sequence) > tonumber(last_sequence)
  end
  return tonumber(fence) > tonumber(last_fence)
end

local function read_budget(ctx)
  local stored = call('HGET', ctx.profile_key, 'keep_log_bytes')
  if not stored then
    return Memory.default_limit(ctx, 'keep_log_bytes')
  end
  return Codec.NUMBER[stored] or math.huge
end

-- Appends `text` to a claimed job's log, and deletes old entries and logs to stay within the limits. Ignores a
-- duplicate or late entry, whose fence and `sequence` do not come after those of the log's newest entry. Also drops an
-- entry that alone would exceed `keep_log_bytes`.
function Logs.append(ctx, job, sequence, text)
  local key = Logs.key(ctx, job.id)
  local sizes = Logs.sizes_key(ctx, job.project)
  local budget = read_budget(ctx)
  if Logs.charge(size_of(text)) > budget then
    return evict(ctx, job.project, budget)
  end
  if not is_newest(key, job.fence, sequence) then
    return
  end
  local old_size = tonumber(call('HGET', sizes, job.id))
  local room = math.min(Limits.log, budget) - size_of(text)
  local excess, size = count_excess(key, old_size or 0, room)
  size = size + size_of(text)

  call('ZADD', Logs.index_key(ctx, job.project), ctx.now_text, job.id)
  call('XADD', key, job.fence .. '-' .. sequence, 'attempt', job.attempts, 'at', ctx.now_text, 'text', text)
  if excess > 0 then
    call('XTRIM', key, 'MAXLEN', int(call('XLEN', key) - excess))
  end
  mark(ctx, job.id, excess > 0 and 'trimmed' or 'whole')
  call('HSET', sizes, job.id, int(size))
  try_call('HINCRBY', sizes, Logs.TOTAL, int(Logs.charge(size) - Logs.charge(old_size)))
  evict(ctx, job.project, budget, job.id)
end

return Logs
