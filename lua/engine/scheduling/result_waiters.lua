-- Tracks the clients that wait for a job or a batch to end. Its field `watchers` lists their listener IDs, each
-- followed by a space. Each client blocks on the key `wake:<listener>`, where it receives the IDs to read again.
local IdleWorkers = require('engine.scheduling.idle_workers')

local MAX_WATCHERS = 100
local MAX_LISTENER_LENGTH = 32
local ResultWaiters = {}

function ResultWaiters.is_listener(text)
  return #text <= MAX_LISTENER_LENGTH and text:find('^%S+$')
end

-- Adds `listener` to the job's watchers and returns true. Returns false if the job already has MAX_WATCHERS others.
-- Further arguments are the names and values of fields to set with it.
function ResultWaiters.add(job, listener, ...)
  local watchers = job.watchers or ''
  if (' ' .. watchers):find(' ' .. listener .. ' ', 1, true) then
    return true
  end
  if select(2, watchers:gsub(' ', '')) >= MAX_WATCHERS then
    return false
  end
  redis.call('HSET', job.key, 'watchers', watchers .. listener .. ' ', ...)
  return true
end

-- Notifies and removes the job's watchers. Sets `watchers` to '' instead of deleting the field, because the job keeps
-- its `extended` flag. `shampoo doctor` reports a job that has this flag but no optional field, such as `watchers`.
function ResultWaiters.notify(ctx, job)
  for listener in job.watchers:gmatch('%S+') do
    IdleWorkers.notify(ctx, listener, job.id)
  end
  redis.call('HSET', job.key, 'watchers', '')
end

return ResultWaiters
