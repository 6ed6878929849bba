-- A job's earlier attempts, oldest first, in its field `attempt_log`: one JSON array per line, of the attempt's number,
-- start time, owner and holder.
--
-- The latest attempt is not in the log, because the job's `attempts`, `fence`, `owner` and `holder` describe it. It is
-- appended just before those fields are replaced, so a first claim writes nothing here. A claim that ends in a deferral
-- does not count as an attempt, and is never logged.
local Limits = require('limits')

local Attempts = {}

-- Returns the log of the job at `key`, with a line added for its latest attempt if the job has an owner. If the log is
-- full, drops its oldest line.
function Attempts.read(key)
  local log, attempts, fence, changed_at, owner, holder =
    unpack(redis.call('HMGET', key, 'attempt_log', 'attempts', 'fence', 'changed_at', 'owner', 'holder'))
  log = log or ''
  fence = tonumber(fence)
  if not (owner and fence) then
    return log
  end
  -- The fence is normally the time of the claim. It can be later, after several claims in one millisecond or if the
  -- clock stepped back, so cap it at the time of the job's last change.
  local started_at = math.min(fence, tonumber(changed_at) or fence)
  local _, count = log:gsub('\n', '')
  if count >= Limits.attempt_log then
    log = log:sub(log:find('\n', 1, true) + 1)
  end
  local entry = { attempts or '0', string.format('%.0f', started_at), owner, holder or '' }
  return log .. cjson.encode(entry) .. '\n'
end

-- Stores the latest attempt. Call it once, before the job loses its owner or gets another.
function Attempts.save(key)
  redis.call('HSET', key, 'attempt_log', Attempts.read(key))
end

return Attempts
