-- Links between jobs and their parents, the jobs that must complete first. engine.cascade follows them.
--
--   dependents:<parent>   job IDs, by the event at which they began to wait, or 0 once the parent has failed them
--   ended_parents         `<parent> <status>` with dependents left to visit, by the newest event when it ended
--
-- A job's `blocked_by` lists the parents that have not completed. A failed job keeps its links, so that the list is
-- right if it is requeued after a parent was pruned. A link that `blocked_by` does not confirm is ignored.
local Events = require('lib.events')
local call = redis.call
local Dependencies = {}

function Dependencies.key(ctx, parent_id) return ctx.prefix .. 'dependents:' .. parent_id end

-- Whether dependents are left to visit. The profile's `next_due` is 0 meanwhile, so this normally costs no command.
function Dependencies.pending(ctx) return ctx.next_due == 0 and call('EXISTS', ctx.prefix .. 'ended_parents') == 1 end

-- Schedules a visit to a job's dependents. `status` is as in engine.hooks, or 'missing'.
function Dependencies.parent_ended(ctx, parent_id, status)
  if call('EXISTS', Dependencies.key(ctx, parent_id)) == 0 then return end
  call('ZADD', ctx.prefix .. 'ended_parents', Events.newest(ctx), parent_id .. ' ' .. status)
  call('HSET', ctx.profile_key, 'next_due', '0')
  ctx.next_due, ctx.check_timer_polls = 0, true
end

-- Makes a new or requeued job wait for its parents, which engine.finished has marked with `has_dependents`.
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
  for parent_id in job.blocked_by:gmatch('%S+') do redis.pcall('ZREM', Dependencies.key(ctx, parent_id), job.id) end
end

return Dependencies
