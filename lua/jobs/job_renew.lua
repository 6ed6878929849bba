-- Renews a live lease, so that it ends the given number of ms from now. Writes no event.
-- Flags:     allow-oom
-- Arguments: job ID; fence (see fences.lua) or ''; lease length in ms, or '' to reuse the current length; optionally
--            progress, as '<fraction> <message>'. If the fraction is empty, the job keeps the fraction last reported
--            in this attempt
-- Reply:     effect (such as 'written'), lease_until
-- Errors:    INVALID_ARGUMENT, JOB_NOT_FOUND, JOB_ALREADY_TERMINAL, JOB_NOT_CLAIMED, LEASE_EXPIRED
-- Cost:      O(log N)
-- Retry:     with a request ID, returns the live lease's end without renewing; without a request ID, renews again.
--            Either way, fails if the lease has ended since the first call
local Guards = require('entry.guards')
local Idempotency = require('lib.idempotency')
local Index = require('engine.lifecycle.index')
local Limits = require('limits')
local Options = require('engine.store.options')
local Queues = require('engine.store.queues')
local Script = require('entry.script')
local int = require('lib.codec').int

local function store_progress(job, progress)
  if progress:sub(1, 1) == ' ' then
    local fence, fraction = (redis.call('HGET', job.key, 'progress') or ''):match('^(%d+) (%S+)')
    progress = (fence == job.fence and fraction or '0') .. progress
  end
  redis.call('HSET', job.key, 'progress', job.fence .. ' ' .. progress)
end

-- Returns the length of the job's current lease in ms. The field `renewal` records the latest renewal as
-- `<fence> <length>`. If this claim has not been renewed yet, its lease began at `changed_at`, the time of the claim.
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
  local job, problem = Guards.read_leased_job(ctx, job_id, fence)
  if not job then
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
