-- Links between jobs and their parents, which must first complete (`after`) or end in any way (`after_any`).
-- cascade.lua follows them.
--
--   dependents:<parent>   job IDs, by the event at which they began to wait, or 0 once the parent has failed them
--   ended_parents         `<parent> <status>` with dependents left to visit, by the newest event when it ended
--
-- A job's `blocked_by` lists the parents that it still waits for. A failed job keeps its links, so that the list is
-- right if it is requeued after a parent was pruned. A link that `blocked_by` does not confirm is ignored.
local Events = require('lib.events')
local Records = require('engine.store.records')

local call = redis.call
local Dependencies = {}

function Dependencies.key(ctx, parent_id)
  return ctx.prefix .. 'dependents:' .. parent_id
end

-- Iterates over the IDs of a job's parents. One that is in both lists comes twice.
function Dependencies.parents(job)
  return ((job.after or '') .. ' ' .. (job.after_any or '')):gmatch('%S+')
end

-- Whether any end of one of its parents will do for a job. A parent that is in both lists must complete.
function Dependencies.accepts_failure(job, parent_id)
  return job.after_any and not (job.after or ''):find(parent_id, 1, true)
end

-- A parent that is missing or unreadable has ended too.
local function has_ended(ctx, parent_id)
  local state = redis.pcall('HGET', ctx.prefix .. 'job:' .. parent_id, 'state')
  local parent = (state == 'queued' or state == 'claimed') and Records.read(ctx, parent_id)
  return not parent or Records.is_exhausted(ctx, parent) or call('ZSCORE', ctx.prefix .. 'damaged', parent_id)
end

-- Updates the `blocked_by` of a job that has `after_any`, because a retry undoes a parent's end. The parent `ended_id`
-- is left out in any case. The caller links the job.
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

-- Whether dependents are left to visit. The profile's `next_due` is 0 meanwhile, so this normally costs no command.
function Dependencies.pending(ctx)
  return ctx.next_due == 0 and call('EXISTS', ctx.prefix .. 'ended_parents') == 1
end

-- Schedules a visit to a job's dependents. `status` is as in on_job_end.lua, or 'missing'.
function Dependencies.parent_ended(ctx, parent_id, status)
  if call('EXISTS', Dependencies.key(ctx, parent_id)) == 0 then
    return
  end
  call('ZADD', ctx.prefix .. 'ended_parents', Events.newest(ctx), parent_id .. ' ' .. status)
  call('HSET', ctx.profile_key, 'next_due', '0')
  ctx.next_due = 0
  ctx.check_timer_wakeups = true
end

-- Makes a blocked job wait for its parents, which finished.lua has marked with `has_dependents`.
function Dependencies.link(ctx, job)
  for parent_id in job.blocked_by:gmatch('%S+') do
    call('ZADD', Dependencies.key(ctx, parent_id), job.last_event, job.id)
    if redis.pcall('HEXISTS', ctx.prefix .. 'job:' .. parent_id, 'state') ~= 1 then
      Dependencies.parent_ended(ctx, parent_id, 'missing')
    end
  end
end

-- Removes the links of a failed job that is deleted. Its parents may stay unfinished for any length of time.
function Dependencies.unlink(ctx, job)
  for parent_id in job.blocked_by:gmatch('%S+') do
    redis.pcall('ZREM', Dependencies.key(ctx, parent_id), job.id)
  end
end

return Dependencies
