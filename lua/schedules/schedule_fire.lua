-- Creates the job for a schedule's due tick, with the rights of the schedule's owner. If another job holds the same
-- unique key, no job is created. If that other job is waiting for a retry, the retry becomes due now.
-- A schedule that workers have stopped declaring in code does not fire. It is deleted once its tick is 30 days late.
-- Flags:     none
-- Arguments: schedule ID, the version and tick that the caller read, the first tick after now, job ID,
--            the newest tick that is due, which the job is for
-- Reply:     effect (such as 'written'), the job's ID if one was created
-- Errors:    INVALID_ARGUMENT
-- Cost:      O(log N)
-- Retry:     runs again. If the first call advanced the schedule, the tick no longer matches and nothing changes.
local Auth = require('lib.auth')
local Index = require('engine.lifecycle.index')
local Limits = require('limits')
local Records = require('engine.store.records')
local Schedules = require('engine.lifecycle.schedules')
local Script = require('entry.script')
local Transitions = require('engine.lifecycle.transitions')
local Unique = require('engine.store.unique')
local Views = require('engine.views.views')
local int = require('lib.codec').int

-- Makes a job's delay and deadline count from its tick, and not from now. If the tick fires too late, `ttl_ms` becomes
-- zero or negative. The job is then created with a deadline that has passed, and fails like any other overdue job.
local function count_from_tick(ctx, options, newest_tick)
  local due_at = newest_tick + (options.delay_ms or 0)
  if due_at > ctx.now then
    options.due_at = due_at
  else
    options.due_at = nil
    options.ttl_ms = options.ttl_ms - (ctx.now - due_at)
  end
end

return Script.scoped(
  Index.buffered(function(ctx, id, version, tick, next_tick, job_id, newest_tick)
    if not (Schedules.is_tick(ctx, next_tick) and Schedules.is_tick(ctx, newest_tick)) then
      return nil, 'INVALID_ARGUMENT tick'
    end
    local schedule = Schedules.read(ctx, id)
    local is_current = schedule.version == version and schedule.next_at == tonumber(tick)
    -- Fire only while `next_tick` is still ahead. A caller that stalled past it must compute it again. Otherwise the
    -- schedule would be due again at once, and missed ticks would create several jobs instead of one.
    local is_due = schedule.next_at <= ctx.now and ctx.now < tonumber(next_tick)
    if not (Auth.covers(ctx, schedule.project) and is_current and is_due) then
      return { 'unchanged' }
    end
    local status = Schedules.status(ctx, schedule)
    if status == 'undeclared' and ctx.now > schedule.next_at + Limits.schedule_abandoned then
      return { Schedules.remove(ctx, schedule) }
    end
    if status ~= 'active' then
      return { 'unchanged' }
    end
    newest_tick = tonumber(newest_tick)
    -- The ticks of a pause are dropped here, and not by the resume, because redis-cli cannot compute the next tick.
    if newest_tick <= schedule.resumed_at then
      redis.call('HSET', schedule.key, 'next_at', int(tonumber(next_tick)))
      return { 'written' }
    end

    ctx.actor = schedule.owner
    ctx.holder = 'schedule/' .. schedule.name
    local options = Schedules.job_options(ctx, schedule, newest_tick)
    if options.ttl_ms then
      count_from_tick(ctx, options, newest_tick)
    end
    local duplicate = options.unique_key and Unique.holder(ctx, schedule.project, schedule.kind, options.unique_key)
    -- Create no job for a tick that is not after the last firing. If the cron expression was replaced just as a tick
    -- fired, `next_at` can point at that tick again.
    local is_new_tick = schedule.next_at > schedule.last_at
    if is_new_tick and duplicate and Views.job(ctx, duplicate).status == 'retrying' then
      Transitions.expedite(ctx, Records.read(ctx, duplicate))
    end
    local created = is_new_tick
      and not duplicate
      and Transitions.create(ctx, job_id, schedule.project, schedule.kind, schedule.payload, options)
    Schedules.record_skip(ctx, schedule, duplicate)
    redis.call('HSET', schedule.key, 'next_at', int(tonumber(next_tick)), 'last_at', ctx.now_text)
    return { 'written', created and job_id or nil }
  end),
  { guard_key = 'maintenance', creates = true }
)
