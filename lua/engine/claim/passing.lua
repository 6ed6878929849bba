-- Lets a claim continue behind the jobs of a cancelled batch, so that later jobs need not wait until it is cleared.
local BatchCancellation = require('engine.lifecycle.batch_cancellation')
local Codec = require('lib.codec')
local Groups = require('engine.scheduling.groups')
local Queues = require('engine.store.queues')

local call = redis.call
local int = Codec.int
local MAX_SEARCHES = 4 -- per queue and call
local Passing = {}

-- Whether an entry of the ready queue stands for a job that its batch has yet to cancel.
local function is_cancelled(ctx, queue, entry)
  local job_id = entry
  if entry:sub(1, 1) == Groups.MARKER then
    job_id = Groups.peek(ctx, Groups.queue_key(ctx, queue, entry:sub(2)), 0)
  end
  local key = ctx.prefix .. 'job:' .. (job_id or '')
  local batch_id = redis.pcall('HGET', key, 'batch_id')
  return type(batch_id) == 'string' and BatchCancellation.find_clearing(ctx, batch_id, key)
end

-- Bisects the ready queue for the end of a run of cancelled jobs, from `entry` to the end of its priority. Returns the
-- score of the run's last entry, or nil if `entry` is not in the queue.
local function find_end_of_run(ctx, queue, entry, priority)
  local key = Queues.key(ctx, 'ready', queue)
  local low = call('ZRANK', key, entry)
  if not low then
    return nil
  end
  local high = call('ZCOUNT', key, '-inf', '(' .. int((1 - priority) * Queues.PRIORITY_STEP))
  while high - low > 1 do
    local middle = math.floor((low + high) / 2)
    if is_cancelled(ctx, queue, call('ZRANGE', key, middle, middle)[1]) then
      low = middle
    else
      high = middle
    end
  end
  return tonumber(call('ZRANGE', key, low, low, 'WITHSCORES')[2])
end

-- Sets where the claim continues after it has met a job of the batch, or else notes that it is done with the queue.
--
-- It first goes behind the position of the batch's newest job. Jobs that were delayed, blocked or retried have later
-- positions, which no field records. So if it meets one of those, it searches.
function Passing.pass(ctx, queue, batch, job_id, group)
  local priority = Codec.NUMBER[call('HGET', ctx.prefix .. 'job:' .. job_id, 'priority')] or 0
  local reached = queue.passed_to or -math.huge
  local last = batch.last_position - priority * Queues.PRIORITY_STEP
  local searches = queue.searches or 0
  if last <= reached and searches < MAX_SEARCHES then
    queue.searches = searches + 1
    last = find_end_of_run(ctx, queue, group and Groups.MARKER .. group or job_id, priority) or reached
  end
  if last > reached then
    queue.passed_to = last
  else
    queue.is_passed = true
  end
end

return Passing
