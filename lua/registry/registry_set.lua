-- Sets the state of a principal or task, or a principal's conductor role. Disabling also works during a pause.
-- Flags:     allow-oom
-- Arguments: family, ID, field, value
-- Reply:     effect (such as 'written'); 1 if the call made a change, else 0; 1 if the profile is paused, else 0
-- Errors:    UNKNOWN_PRINCIPAL, UNKNOWN_TASK
-- Cost:      O(1)
-- Retry:     returns the first result if that call replied 'written'; otherwise runs again
local Registry = require('lib.registry')
local Script = require('entry.script')

local EVENT_VERBS = {
  state = { live = 'enabled', disabled = 'disabled', closed = 'closed' },
  conductor = { ['0'] = 'conductor_set', ['1'] = 'conductor_set' },
}

return Script.revocation(function(ctx, family, id, field, value)
  if ctx.controls and ctx.controls.paused and value ~= 'disabled' then
    return nil, 'PAUSED'
  end
  local record, problem = Registry.read(ctx, family, id, field)
  if not record then
    return nil, problem
  end
  if record[field] == value then
    return 'unchanged'
  end

  Registry.update(ctx, record, EVENT_VERBS[field][value], { from = record[field], to = value }, field, value)
  return 'written'
end)
