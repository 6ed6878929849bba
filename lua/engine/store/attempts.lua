-- A job's earlier attempts, oldest first, in its field `attempt_log`: one JSON array per line, of the attempt's number,
-- start time, owner and holder.
--
-- A claim writes nothing here. The fields of a claim describe the latest attempt, which is logged only when they are
-- about to be replaced. A deferred claim is no attempt.
local Limits = require('limits')

local Attempts = {}

-- Returns the log with the attempt that `job` describes, if it has an owner. Earlier lines make room for it.
local function with_latest(log, job)
  local fence = tonumber(job.fence)
  if not (job.owner and fence) then
    return log
  end
  -- A fence is the time of its claim, but runs ahead after claims within a millisecond, or if the clock stepped back.
  local started_at = math.min(fence, tonumber(job.changed_at) or fence)
  local _, count = log:gsub('\n', '')
  if count >= Limits.attempt_log then
    log = log:sub(log:find('\n', 1, true) + 1)
  end
  local entry = { job.attempts or '0', string.format('%.0f', started_at), job.owner, job.holder or '' }
  return log .. cjson.encode(entry) .. '\n'
end

-- Returns the log of the job at `key`, including its latest attempt.
function Attempts.read(key)
  local log, attempts, fence, changed_at, owner, holder =
    unpack(redis.call('HMGET', key, 'attempt_log', 'attempts', 'fence', 'changed_at', 'owner', 'holder'))
  local job = { attempts = attempts, fence = fence, changed_at = changed_at, owner = owner, holder = holder }
  return with_latest(log or '', job)
end

-- Stores the latest attempt. Call it once, before the job loses its owner or gets another.
function Attempts.save(key)
  redis.call('HSET', key, 'attempt_log', Attempts.read(key))
end

return Attempts
