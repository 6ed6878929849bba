-- The output of jobs.
--
--   log:<job ID>           a stream of `attempt`, `at` and `text`, with the IDs `<fence>-<sequence>`
--   logs:<project>         the jobs that have a log, by when it was last written
--   log_sizes:<project>    job ID to the size of its entries, and `*` to what all its logs are charged
--
-- The field `log` of a job's hash is `whole`, or `trimmed` once an entry is gone. Retention reads it with the job's
-- other fields, so a job without a log costs no command. Entries and logs have a minimum charge, which bounds how many
-- of them one append can displace.
local Codec = require('lib.codec')
local Limits = require('limits')
local Memory = require('lib.memory')

local call = redis.call
local try_call = redis.pcall
local int = Codec.int
local max = math.max
local MAX_EVICTIONS = 32 -- more than an append can need; the rest catches up with a lowered setting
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

-- Returns what a log of this size counts against `keep_log_bytes`. The size is falsy if there is no log.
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
      local count = int(math.min(ENTRIES_PER_READ, 2 * #page + 1)) -- most callers need few entries, which may be large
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

-- Deletes a job's log. Corrupt bookkeeping does not stop that, nor the deletion of the job.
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

-- Deletes the logs that were written longest ago, other than that of `spared_id`.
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

-- Adds an entry to the log of a claimed job, unless it has this one or a later one, and makes room for it.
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
