-- Removes a schedule. The caller must be an operator, or a conductor with an explicit grant for the project.
-- Flags:     allow-oom
-- Arguments: project, name
-- Reply:     effect (such as 'written')
-- Errors:    DENIED
-- Cost:      O(log N)
-- Retry:     runs again, and replies 'unchanged' unless the schedule has been set again in between
local Guards = require('entry.guards')
local Schedules = require('engine.lifecycle.schedules')
local Script = require('entry.script')

return Script.scoped(function(ctx, project, name)
  local denial = Guards.check_conductor(ctx, project)
  if denial then
    return nil, denial
  end
  return { Schedules.remove(ctx, Schedules.read(ctx, Schedules.id(project, name))) }
end)
