-- Fails the jobs that are waiting to run when their `ttl_seconds` end. That includes jobs that wait for a retry, or for
-- recovery after a crash. A running job is left alone. cascade.lua calls `Deadlines.step`.
--
--   deadlines   a sorted set of the waiting jobs that have a deadline (`start_by`) and attempts left, by deadline
--
-- No deadline is earlier than the profile's `next_deadline`, so scripts need not read the set until then. One step
-- fails at most JOBS_PER_STEP jobs, so an overdue job can still be in its queue. leases.lua therefore checks the
-- deadline of each job that it claims.
--
-- A step also ends the stopping jobs whose lease has run out (see stopping.lua).
local Index = require('engine.lifecycle.index')
local Queues = require('engine.store.queues')
local Records = require('engine.store.records')
local Stopping = require('engine.store.stopping')
local Transitions = require('engine.lifecycle.transitions')

local call = redis.call
local JOBS_PER_STEP = 100
local Deadlines = {}

-- Fails a job if its hash shows that it is overdue. Otherwise corrects or removes the job's entry in `deadlines`.
function Deadlines.enforce(ctx, job_id)
  local job = Records.read(ctx, job_id)
  local deadline = job and Records.is_waiting(ctx, job) and Records.deadline(job)
  if not deadline then
    return call('ZREM', ctx.prefix .. 'deadlines', job_id)
  end
  if deadline > ctx.now then
    return call('ZADD', ctx.prefix .. 'deadlines', job.start_by, job_id)
  end
  local has_run = (job.attempts or '0') ~= '0'
  Transitions.fail_as_system(ctx, job, has_run and Records.NOT_RETRIED or Records.NOT_STARTED)
end

-- Returns when the next stopping job's lease runs out.
local function end_stops(ctx)
  local key = Stopping.key(ctx)
  local first = Queues.first_score(key) or math.huge
  if first > ctx.now then
    return first
  end
  for _, job_id in ipairs(call('ZRANGE', key, '-inf', ctx.now_text, 'BYSCORE', 'LIMIT', 0, JOBS_PER_STEP)) do
    Transitions.end_stop(ctx, Records.read(ctx, job_id) or { id = job_id })
  end
  return Queues.first_score(key) or math.huge
end

function Deadlines.step(ctx)
  local key = ctx.prefix .. 'deadlines'
  for _, job_id in ipairs(call('ZRANGE', key, '-inf', ctx.now_text, 'BYSCORE', 'LIMIT', 0, JOBS_PER_STEP)) do
    Deadlines.enforce(ctx, job_id)
  end
  local next_stop = end_stops(ctx)
  Index.flush(ctx)
  Index.set_next_deadline(ctx, math.min(Queues.first_score(key) or math.huge, next_stop))
end

return Deadlines
