-- Links between jobs and their parents. A job waits for its parents to complete (`after`) or to end in any way
-- (`after_any`). When a parent ends, cascade.lua unblocks or fails its dependents. There are two kinds of sorted set:
--
--   dependents:<parent>   the IDs of the parent's dependents. The score is the event number at which the job began to
--                         wait, or 0 once the parent's failure has been passed on to the job.
--   ended_parents         `<parent> <status>` for each ended parent whose dependents are still to be processed. The
--                         score is the newest event number at the time the parent ended.
--
-- A job's `blocked_by` lists the parents that it still waits for. An entry in `dependents:<parent>` is ignored unless
-- the job's `blocked_by` names that parent. A failed job stays in `dependents:<parent>`, so that its `blocked_by` is
-- kept up to date. That matters if the job is requeued after a parent has completed and been deleted.
local Events = require('lib.events')
local Records = require('engine.store.records')

local call = redis.call
local Dependencies = {}

function Dependencies.key(ctx, parent_id)
  return ctx.prefix .. 'dependents:' .. parent_id
end

-- Iterates over the IDs of a job's parents. A parent that is in both `after` and `after_any` is returned twice.
function Dependencies.parents(job)
  return ((job.after or '') .. ' ' .. (job.after_any or '')):gmatch('%S+')
end

-- Whether the job may run even if this parent fails, which is so if the parent is in `after_any` and not in `after`.
function Dependencies.accepts_failure(job, parent_id)
  return job.after_any and not (job.after or ''):find(parent_id, 1, true)
end

-- Whether a parent has ended, which means that it is completed, failed, exhausted, damaged, missing or unreadable.
local function has_ended(ctx, parent_id)
  local state = redis.pcall('HGET', ctx.prefix .. 'job:' .. parent_id, 'state')
  local parent = (state == 'queued' or state == 'claimed') and Records.read(ctx, parent_id)
  return not parent or Records.is_exhausted(ctx, parent) or call('ZSCORE', ctx.prefix .. 'damaged', parent_id)
end

-- Recomputes `blocked_by` for a job with `after_any`, because a parent that had ended may have been requeued since. The
-- parent `ended_id`, if given, always counts as ended. If parents remain, the caller must then call `link`.
function Dependencies.refresh(ctx, job, ended_id)
  local pending = {}
  for parent_id in (job.blocked_by or ''):gmatch('%S+') do
    if parent_id ~= ended_id and not Dependencies.accepts_failure(job, parent_id) then
      pending[#pending + 1] = parent_id
    end
  end
  for parent_id in job.after_any:gmatch('%S+') do
    if parent_id ~= ended_id and Dependencies.accepts_failure(job, parent_id) and not has_ended(ctx, parent_id) then
      pending[#pending + 1] = parent_id
    end
  end
  job.blocked_by = pending[1] and table.concat(pending, ' ')
  if not job.blocked_by then
    return call('HDEL', job.key, 'blocked_by')
  end
  call('HSET', job.key, 'blocked_by', job.blocked_by)
end

-- Whether cascade.lua still has to process the dependents of an ended job. While such work remains, the profile's
-- `next_due` is 0. Testing `next_due` first usually saves the EXISTS.
function Dependencies.pending(ctx)
  return ctx.next_due == 0 and call('EXISTS', ctx.prefix .. 'ended_parents') == 1
end

-- Records that a parent has ended, so that cascade.lua will unblock or fail its dependents. `status` is 'completed',
-- 'failed', 'exhausted', 'damaged' or 'missing'.
function Dependencies.parent_ended(ctx, parent_id, status)
  if call('EXISTS', Dependencies.key(ctx, parent_id)) == 0 then
    return
  end
  call('ZADD', ctx.prefix .. 'ended_parents', Events.newest(ctx), parent_id .. ' ' .. status)
  call('HSET', ctx.profile_key, 'next_due', '0')
  ctx.next_due = 0
  ctx.check_timer_wakeups = true
end

-- Adds a blocked job to the dependents of each parent that it waits for. A parent that no longer exists is reported as
-- ended. The parents' `has_dependents` is set separately, by `Finished.hold_parents`.
function Dependencies.link(ctx, job)
  for parent_id in job.blocked_by:gmatch('%S+') do
    call('ZADD', Dependencies.key(ctx, parent_id), job.last_event, job.id)
    if redis.pcall('HEXISTS', ctx.prefix .. 'job:' .. parent_id, 'state') ~= 1 then
      Dependencies.parent_ended(ctx, parent_id, 'missing')
    end
  end
end

-- Removes a failed job that is being deleted from its parents' dependents. Otherwise its entries would stay until those
-- parents end, which may be never.
function Dependencies.unlink(ctx, job)
  for parent_id in job.blocked_by:gmatch('%S+') do
    redis.pcall('ZREM', Dependencies.key(ctx, parent_id), job.id)
  end
end

return Dependencies
