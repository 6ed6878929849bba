-- The errors of a job's latest failed attempts, oldest first, in the list `errors:<job ID>`.
-- An entry is `<attempt> <time> <error>`. Clients encode the error as JSON, which only queries decode.
--
-- An outage can fail every job several times, so two rules limit the errors' `detail`. Each leaves a note in its place.
--   1. A job keeps one traceback. A new one removes the older ones, even if rule 2 then drops the new one.
--   2. While the server is nearly full, a new detail is stored only if it is no longer than the note.
local Counters = require('engine.store.counters')
local Limits = require('limits')
local Memory = require('lib.memory')

local NEARLY_FULL = 0.75
local SHORT_DETAIL_BYTES = 1536 -- room for the 1 KiB of a webhook's response, escaped as JSON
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
-- The detail is the last string in the JSON. Decoding and encoding it would round large numbers.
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

-- Stores the error of the current attempt. Returns by how many bytes the job has grown, as text for its event.
function Failures.add(ctx, queue, job, encoded)
  local key = Failures.key(ctx, job.id)
  local entries, old_bytes = Failures.read(ctx, job.id)
  local before, detail, after = split(encoded)
  if is_traceback(detail) then
    remove_tracebacks(entries)
  end
  if #detail > #NOT_STORED and Memory.is_above(ctx, NEARLY_FULL) then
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
  -- A corrupt list must not prevent the outcome.
  if not tonumber(redis.pcall('RPUSH', key, unpack(entries))) then
    return nil
  end
  return Counters.resize(queue, job, #table.concat(entries) - old_bytes)
end

-- Returns the type, message and status of the error of a job's latest attempt (see views.lua), if it has one. With
-- `changed_at`, only an error that was reported at that time counts.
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
