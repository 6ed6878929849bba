-- Creates the job for a due tick, with the rights of the schedule's owner. Deletes a long-abandoned schedule instead.
-- If a job holds the unique key, the tick creates none. If that job waits for a retry, the tick makes it due now.
-- Flags:     none
-- Arguments: schedule ID, the version and tick that the caller read, the first tick after now, job ID
-- Reply:     effect, the job's ID if one was created
-- Errors:    INVALID_ARGUMENT
-- Cost:      O(log N)
-- Retry:     safe: only one call finds the tick that it read
local Auth = require('lib.auth')
local Index = require('engine.lifecycle.index')
local Limits = require('limits')
local Options = require('engine.store.options')
local Records = require('engine.store.records')
local Schedules = require('engine.lifecycle.schedules')
local Script = require('entry.script')
local Transitions = require('engine.lifecycle.transitions')
local Unique = require('engine.store.unique')
local Views = require('engine.views.views')
local int = require('lib.codec').int

return Script.scoped(
  Index.buffered(function(ctx, id, version, tick, next_tick, job_id)
    if not Schedules.is_tick(ctx, next_tick) then
      return nil, 'INVALID_ARGUMENT tick'
    end
    local schedule = Schedules.read(ctx, id)
    local is_current = schedule.version == version and schedule.next_at == tonumber(tick)
    -- A caller that stalled past `next_tick` must read again, or the missed ticks would not collapse.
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

    ctx.actor = schedule.owner
    ctx.holder = 'schedule/' .. schedule.name
    local options = schedule.options ~= '' and Options.decode(ctx, schedule.options) or nil
    local duplicate = options
      and options.unique_key
      and Unique.holder(ctx, schedule.project, schedule.kind, options.unique_key)
    -- An expression that was replaced while a tick fired can point at that tick again.
    local is_new_tick = schedule.next_at > schedule.last_at
    if is_new_tick and duplicate and Views.job(ctx, duplicate).status == 'retrying' then
      Transitions.expedite(ctx, Records.read(ctx, duplicate))
    end
    local created = is_new_tick
      and not duplicate
      and Transitions.create(ctx, job_id, schedule.project, schedule.kind, schedule.payload, options)
    redis.call('HSET', schedule.key, 'next_at', int(tonumber(next_tick)), 'last_at', ctx.now_text)
    return { 'written', created and job_id or nil }
  end),
  'maintenance'
)
