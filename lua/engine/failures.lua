-- The errors of a job's latest failed attempts, oldest first, in the list `errors:<job ID>`.
-- An entry is `<attempt> <time> <error>`. Clients encode the error, and scripts never look inside it.
local Counters = require('engine.counters')
local Limits = require('limits')
local Failures = {}

function Failures.key(ctx, job_id) return ctx.prefix .. 'errors:' .. job_id end

-- Stores the error of the current attempt. Returns the job's growth; see Counters.resize.
function Failures.add(ctx, queue, job, encoded)
  local key, entry = Failures.key(ctx, job.id), (job.attempts or '0') .. ' ' .. ctx.now_text .. ' ' .. encoded
  local length = tonumber(redis.pcall('RPUSH', key, entry))
  if not length then return nil end -- a corrupt list must not prevent the outcome
  local growth = #entry - (length > Limits.errors and #redis.call('LPOP', key) or 0)
  return Counters.resize(queue, job, growth)
end

-- Returns the entries and their total size.
function Failures.read(ctx, job_id)
  local entries, bytes = redis.pcall('LRANGE', Failures.key(ctx, job_id), -Limits.errors, -1), 0
  if entries.err then return {}, 0 end
  for _, entry in ipairs(entries) do bytes = bytes + #entry end
  return entries, bytes
end

return Failures
