-- Clients that wait for a job to end. Its field `watchers` lists their listener IDs, each followed by a space.
-- A listener blocks on `wake:<listener>`, which receives the IDs of the jobs that it should read again.
local IdleWorkers = require('engine.scheduling.idle_workers')

local MAX_WATCHERS = 100
local ResultWaiters = {}

-- Returns false if the job has too many watchers.
function ResultWaiters.add(job, listener)
  local watchers = job.watchers or ''
  if (' ' .. watchers):find(' ' .. listener .. ' ', 1, true) then
    return true
  end
  if select(2, watchers:gsub(' ', '')) >= MAX_WATCHERS then
    return false
  end
  redis.call('HSET', job.key, 'extended', '1', 'watchers', watchers .. listener .. ' ')
  return true
end

-- Notifies and removes the watchers. Their field is emptied instead of deleted: the job is marked as `extended`, which
-- `shampoo doctor` accepts only while it has an optional field.
function ResultWaiters.notify(ctx, job)
  for listener in job.watchers:gmatch('%S+') do
    IdleWorkers.notify(ctx, listener, job.id)
  end
  redis.call('HSET', job.key, 'watchers', '')
end

return ResultWaiters
