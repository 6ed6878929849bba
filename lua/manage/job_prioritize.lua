-- Gives a waiting job another priority. Among the jobs of that priority, it takes the place that it would have had from
-- the start. Its state does not change, so no event is recorded. A caller that uses a token must be a conductor.
-- Flags:     allow-oom
-- Arguments: job ID; priority; the expected number of the job's last event ('0' for any)
-- Reply:     effect (such as 'written')
-- Errors:    DENIED, INVALID_ARGUMENT, JOB_NOT_FOUND, JOB_CHANGED, JOB_NOT_WAITING
-- Cost:      O(log N), and one step of unblocking the group's kinds
-- Retry:     returns the first result
local Groups = require('engine.scheduling.groups')
local Guards = require('entry.guards')
local Idempotency = require('lib.idempotency')
local Index = require('engine.lifecycle.index')
local Limits = require('limits')
local Queues = require('engine.store.queues')
local Records = require('engine.store.records')
local Script = require('entry.script')
local int = require('lib.codec').int

local call = redis.call

-- Moves a job within its ready queue or its group's queue. A job that is not due is in neither, and gets its score from
-- its hash later.
local function move(ctx, job, priority)
  local queue = Queues.get(ctx, job.project, job.kind)
  local key = job.group and Groups.queue_key(ctx, queue, job.group) or Queues.key(ctx, 'ready', queue)
  local score = call('ZSCORE', key, job.id)
  if not score then
    return
  end
  score = int(score + ((job.priority or 0) - priority) * Queues.PRIORITY_STEP)
  call('ZADD', key, score, job.id)
  if not job.group then
    return Queues.activate(ctx, queue, score)
  end
  Groups.update_marker(ctx, queue, job.group)
  -- The order of the group's kinds may have changed, and with it which of them gets a free slot.
  Groups.unblock(ctx, job.project, job.group)
end

local function prioritize(ctx, job, priority, event)
  priority = tonumber(priority:match('^-?%d+$') or '')
  if not priority or math.abs(priority) > Limits.priority then
    return nil, 'INVALID_ARGUMENT priority'
  end
  if Guards.has_changed_since(job, event) then
    return nil, 'JOB_CHANGED'
  end
  if not (Records.is_waiting(ctx, job) and Records.has_attempts_left(job)) then
    return nil, 'JOB_NOT_WAITING'
  end

  call('HSET', job.key, 'priority', int(priority), 'extended', '1')
  move(ctx, job, priority)
  Idempotency.store(ctx, '')
  return { 'written' }
end

return Script.operator(Index.buffered(Guards.job_action(prioritize)), { tokens = true })
