-- The jobs that were cancelled while they ran, and whose handlers may still be working. Such a job is already 'failed',
-- but it ends only when its holder reports that it has stopped, or its lease runs out. Until then its batch and its
-- dependents wait for it, and a retry is delayed.
--
--   stopping   a sorted set of those jobs, by the end of their lease
--
-- No score is earlier than the profile's `next_deadline`, and deadlines.lua handles the entries that are due.
local Context = require('lib.context')

local call = redis.call
local Stopping = {}

function Stopping.key(ctx)
  return ctx.prefix .. 'stopping'
end

function Stopping.add(ctx, job)
  call('ZADD', Stopping.key(ctx), job.lease_until, job.id)
  local ends_at = tonumber(job.lease_until)
  if ends_at < ctx.next_deadline then
    ctx.check_timer_wakeups = true
    Context.set_due_time(ctx, 'next_deadline', ends_at)
  end
end

-- Returns when a stopping job's lease ends, or a false value for any other job. The time can be in the past until
-- deadlines.lua has run.
function Stopping.ends_at(ctx, job_id)
  return ctx.next_deadline < math.huge and tonumber(call('ZSCORE', Stopping.key(ctx), job_id))
end

function Stopping.remove(ctx, job_id)
  return ctx.next_deadline < math.huge and call('ZREM', Stopping.key(ctx), job_id)
end

return Stopping
