-- Creates one job with a schedule's payload and options, whatever the schedule's status, and leaves the schedule as it
-- is. Any delay and deadline count from now. The caller must be an operator, or a conductor with an explicit grant for
-- the project.
-- Flags:     none
-- Arguments: project, name, job ID, the tick that the job is for ('' for now)
-- Reply:     effect (such as 'written')
-- Errors:    DENIED, SCHEDULE_NOT_FOUND, INVALID_ARGUMENT, UNIQUE_KEY_IN_USE, QUOTA_EXCEEDED
-- Cost:      O(log N)
-- Retry:     replies 'replayed', because the job exists
local Controls = require('engine.scheduling.controls')
local Guards = require('entry.guards')
local Index = require('engine.lifecycle.index')
local Schedules = require('engine.lifecycle.schedules')
local Script = require('entry.script')
local Transitions = require('engine.lifecycle.transitions')
local Unique = require('engine.store.unique')

return Script.scoped(
  Index.buffered(function(ctx, project, name, job_id, tick)
    local denial = Guards.check_conductor(ctx, project)
    if denial then
      return nil, denial
    end
    if redis.call('EXISTS', ctx.prefix .. 'job:' .. job_id) == 1 then
      return { 'replayed' }
    end
    if tick ~= '' and not Schedules.is_tick(ctx, tick) then
      return nil, 'INVALID_ARGUMENT tick'
    end
    local schedule, problem = Schedules.find(ctx, project, name)
    if not schedule then
      return nil, problem
    end
    local options = Schedules.job_options(ctx, schedule, tonumber(tick) or ctx.now - ctx.now % 1000)
    if options.unique_key and Unique.holder(ctx, project, schedule.kind, options.unique_key) then
      return nil, 'UNIQUE_KEY_IN_USE'
    end
    problem = ctx.controls and Controls.charge_quota(ctx, project, #schedule.payload)
    if problem then
      return nil, problem
    end

    Transitions.create(ctx, job_id, project, schedule.kind, schedule.payload, options)
    return { 'written' }
  end),
  { creates = true }
)
