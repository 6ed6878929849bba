-- The errors of a job's latest failed attempts, oldest first, in the list `errors:<job ID>`.
-- An entry is `<attempt> <time> <error>`. Clients encode the error as JSON, and it is stored without being decoded.
--
-- An outage can fail every job several times. To save memory, two rules replace an error's `detail` with a short note:
--   1. A job keeps at most one traceback. Adding a traceback removes the older ones, even if rule 2 drops the new one.
--   2. While Redis is nearly full, a new detail is dropped if it is longer than the note.
local Counters = require('engine.store.counters')
local Limits = require('limits')
local Memory = require('lib.memory')

-- An error's detail counts as a traceback if it is longer than this. The limit leaves room for 1 KiB of a webhook's
-- response, escaped as JSON.
local SHORT_DETAIL_BYTES = 1536
local REMOVED = '[removed: a job keeps only its newest traceback or long output]'
local NOT_STORED = "[not stored: Redis was over 75% full; tracebacks are in the worker's log]"
local Failures = {}

function Failures.key(ctx, job_id)
  return ctx.prefix .. 'errors:' .. job_id
end

-- Returns the entries and their total size.
function Failures.read(ctx, job_id)
  local entries = redis.pcall('LRANGE', Failures.key(ctx, job_id), -Limits.errors, -1)
  local bytes = 0
  if entries.err then
    return {}, 0
  end
  for _, entry in ipairs(entries) do
    bytes = bytes + #entry
  end
  return entries, bytes
end

-- Returns the text before an entry's detail, the detail, and the text after it. A corrupt entry has an empty detail.
-- This uses a pattern, because a round trip through cjson would round large numbers. The pattern relies on the detail
-- being the last string in the JSON.
local function split(entry)
  local before, detail, after = entry:match('^(.-"detail":")(.*)("[,}].*)$')
  return before, detail or '', after
end

-- Any long detail counts as a traceback, such as a command's output or a stack in another language.
local function is_traceback(detail)
  return #detail > SHORT_DETAIL_BYTES or detail:find('Traceback (most recent call last)', 1, true)
end

local function remove_tracebacks(entries)
  for n, entry in ipairs(entries) do
    local before, detail, after = split(entry)
    if is_traceback(detail) then
      entries[n] = before .. REMOVED .. after
    end
  end
end

-- Stores the error of the current attempt. Returns the change in the job's size in bytes, as text, which the caller
-- records in the job's event. Returns nil if the error could not be stored.
function Failures.add(ctx, queue, job, encoded)
  local key = Failures.key(ctx, job.id)
  local entries, old_bytes = Failures.read(ctx, job.id)
  local before, detail, after = split(encoded)
  if is_traceback(detail) then
    remove_tracebacks(entries)
  end
  if #detail > #NOT_STORED and Memory.is_above(ctx, Memory.SHARES.tracebacks) then
    encoded = before .. NOT_STORED .. after
  end

  -- The whole list is written again, because the ACL roles do not allow LSET.
  if entries[1] then
    redis.call('DEL', key)
  end
  if #entries == Limits.errors then
    table.remove(entries, 1)
  end
  table.insert(entries, (job.attempts or '0') .. ' ' .. ctx.now_text .. ' ' .. encoded)
  -- If the key has the wrong type, drop the error, so that the job can still be failed or released.
  if not tonumber(redis.pcall('RPUSH', key, unpack(entries))) then
    return nil
  end
  return Counters.resize(queue, job, #table.concat(entries) - old_bytes)
end

-- Returns the error of the job's latest attempt as text, `<type>: <message> (status <status>)`, or a false value if
-- there is none. If `changed_at` is given, the error must have been reported at exactly that time.
function Failures.summary(ctx, job, changed_at)
  local entry = redis.pcall('LRANGE', Failures.key(ctx, job.id), -1, -1)[1] or ''
  local attempt, at, start = entry:match('^(%d+) (%d+) ()')
  if attempt ~= job.attempts or changed_at and at ~= changed_at then
    return nil
  end
  local ok, text = pcall(function() -- the entry may be corrupt
    local stored = cjson.decode(entry:sub(start))
    local text = stored.type .. (stored.message ~= '' and ': ' or '') .. stored.message
    local status = stored.status and string.format('%d', stored.status)
    return status and not text:find('status ' .. status, 1, true) and text .. ' (status ' .. status .. ')' or text
  end)
  return ok and text
end

return Failures
