-- Pauses or resumes a schedule. The caller must be an operator, or a conductor with an explicit grant for the project.
-- For an operator action (see `Script.scoped`), the wildcard grant will do.
-- Flags:     allow-oom
-- Arguments: project, name, 'paused' or ''
-- Reply:     effect (such as 'written')
-- Errors:    DENIED, SCHEDULE_NOT_FOUND
-- Cost:      O(log N)
-- Retry:     runs again, and replies 'unchanged' unless the schedule has been paused or resumed in between
local Auth = require('lib.auth')
local Events = require('lib.events')
local Guards = require('entry.guards')
local Schedules = require('engine.lifecycle.schedules')
local Script = require('entry.script')

return Script.scoped(function(ctx, project, name, state)
  local is_operator = ctx.operator_action and ctx.conductor and Auth.covers(ctx, project)
  local denial = not is_operator and Guards.check_conductor(ctx, project)
  if denial then
    return nil, denial
  end
  local schedule, problem = Schedules.find(ctx, project, name)
  if not schedule then
    return nil, problem
  end
  local pause = state == 'paused'
  if schedule.paused == pause then
    return { 'unchanged' }
  end

  local event_name = pause and 'profile.schedule_paused' or 'profile.schedule_resumed'
  Events.record_for_profile(ctx, event_name, { project = project, reason = schedule.name })
  if pause then
    redis.call('HSET', schedule.key, 'paused', '1')
  else
    redis.call('HSET', schedule.key, 'resumed_at', ctx.now_text)
    redis.call('HDEL', schedule.key, 'paused')
  end
  return { 'written' }
end)
