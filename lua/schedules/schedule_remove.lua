-- Removes a schedule. A principal needs the rights to create it.
-- Flags:     allow-oom
-- Arguments: project, name
-- Reply:     effect
-- Errors:    DENIED
-- Cost:      O(log N)
-- Retry:     safe: replies 'unchanged'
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
