-- Sets the end of a live lease to a time from now. Writes no event.
-- Flags:     allow-oom
-- Arguments: job ID, fence or '', lease in ms or '' (the lease's present length); optionally
--            progress, as for job_progress, where an empty fraction keeps the attempt's last one
-- Reply:     effect, lease_until
-- Errors:    INVALID_ARGUMENT, JOB_NOT_FOUND, JOB_ALREADY_TERMINAL, JOB_NOT_CLAIMED, LEASE_EXPIRED
-- Cost:      O(log N)
-- Retry:     with a request ID, returns the lease's end if it is still live; otherwise renews again
local Idempotency = require('lib.idempotency')
local Index = require('engine.lifecycle.index')
local Limits = require('limits')
local Options = require('engine.store.options')
local Queues = require('engine.store.queues')
local Records = require('engine.store.records')
local Script = require('entry.script')
local int = require('lib.codec').int

local function store_progress(job, progress)
  if progress:sub(1, 1) == ' ' then
    local fence, fraction = (redis.call('HGET', job.key, 'progress') or ''):match('^(%d+) (%S+)')
    progress = (fence == job.fence and fraction or '0') .. progress
  end
  redis.call('HSET', job.key, 'progress', job.fence .. ' ' .. progress)
end

-- The field `renewal` has the fence and the length of the latest renewal. Until the first, a lease has run since its
-- claim, which is the job's latest change.
local function read_lease_length(job)
  local renewal, claimed_at = unpack(redis.call('HMGET', job.key, 'renewal', 'changed_at'))
  local fence, length = (renewal or ''):match('^(%d+) (%d+)$')
  if fence ~= job.fence then
    length = job.lease_until - (tonumber(claimed_at) or 0)
  end
  return int(math.max(1, math.min(tonumber(length), Limits.lease_max * 1000)))
end

return Script.tool(Index.buffered(function(ctx, job_id, fence, lease_ms, progress)
  if lease_ms ~= '' and not Options.in_range(tonumber(lease_ms), 1, Limits.lease_max * 1000) then
    return nil, 'INVALID_ARGUMENT lease'
  end
  if progress and #progress > Limits.progress then
    return nil, 'INVALID_ARGUMENT progress'
  end
  local job = Records.read_visible(ctx, job_id)
  if not job then
    return nil, 'JOB_NOT_FOUND'
  end
  local problem = Records.check_lease(ctx, job, fence)
  if problem then
    return nil, problem
  end
  if ctx.replay then
    return { 'replayed', job.lease_until }
  end

  local queue = Queues.get(ctx, job.project, job.kind)
  if lease_ms == '' then
    lease_ms = read_lease_length(job)
  end
  local lease_until = ctx.now + lease_ms
  local text = int(lease_until)
  redis.call('ZADD', Queues.key(ctx, Index.for_lease(job), queue), text, job_id)
  redis.call('HSET', job.key, 'lease_until', text, 'renewal', job.fence .. ' ' .. lease_ms)
  if lease_until < tonumber(job.lease_until) then
    Index.set_timer(ctx, queue, lease_until, text)
  end
  if progress then
    store_progress(job, progress)
  end
  Idempotency.store(ctx, '')
  return { 'written', text }
end))
