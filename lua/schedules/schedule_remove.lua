-- Removes a schedule. The caller must be an operator, or a conductor with an explicit grant for the project.
-- Flags:     allow-oom
-- Arguments: project, name
-- Reply:     effect (such as 'written')
-- Errors:    DENIED
-- Cost:      O(log N)
-- Retry:     runs again, and replies 'unchanged' unless the schedule has been set again in between
local Auth = require('lib.auth')
local Schedules = require('engine.lifecycle.schedules')
local Script = require('entry.script')

return Script.scoped(function(ctx, project, name)
  if not ctx.conductor then
    return nil, 'DENIED role'
  end
  if not (ctx.operator or Auth.granted(ctx, project)) then
    return nil, 'DENIED grant'
  end
  return { Schedules.remove(ctx, Schedules.read(ctx, Schedules.id(project, name))) }
end)
