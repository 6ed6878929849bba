-- Registers a task. A closed task cannot be added again.
-- Flags:     none
-- Arguments: task ID
-- Reply:     effect (such as 'written'); 1 if the call made a change, else 0
-- Errors:    UNKNOWN_TASK if the task is closed
-- Cost:      O(log N)
-- Retry:     returns the first result if that call replied 'written'; otherwise runs again
local Registry = require('lib.registry')
local Script = require('entry.script')

return Script.registry(function(ctx, task_id)
  local task = Registry.read(ctx, 'task', task_id)
  if task and task.state == 'live' then
    return 'unchanged'
  end
  if task then
    return nil, 'UNKNOWN_TASK'
  end

  Registry.create(ctx, 'task', task_id, 'added', { to = 'live' }, 'state', 'live')
  return 'written'
end)
