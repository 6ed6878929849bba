-- The errors of a job's latest failed attempts, oldest first, in the list `errors:<job ID>`.
-- An entry is `<attempt> <time> <error>`. Clients encode the error as JSON, which only queries decode.
local Counters = require('engine.store.counters')
local Limits = require('limits')

local Failures = {}

function Failures.key(ctx, job_id)
  return ctx.prefix .. 'errors:' .. job_id
end

-- Stores the error of the current attempt. Returns the job's growth; see Counters.resize.
function Failures.add(ctx, queue, job, encoded)
  local key = Failures.key(ctx, job.id)
  local entry = (job.attempts or '0') .. ' ' .. ctx.now_text .. ' ' .. encoded
  local length = tonumber(redis.pcall('RPUSH', key, entry))
  -- A corrupt list must not prevent the outcome.
  if not length then
    return nil
  end
  local growth = #entry - (length > Limits.errors and #redis.call('LPOP', key) or 0)
  return Counters.resize(queue, job, growth)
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
