-- Removes a grant from a principal.
-- Flags:     allow-oom
-- Arguments: client ID, project
-- Reply:     effect (such as 'written'); 1 if the call made a change, else 0; 1 if the profile is paused, else 0
-- Errors:    UNKNOWN_PRINCIPAL
-- Cost:      O(1)
-- Retry:     returns the first result if that call replied 'written'; otherwise runs again
local Registry = require('lib.registry')
local Script = require('entry.script')

return Script.revocation(function(ctx, client_id, project)
  local record, problem = Registry.read(ctx, 'principal', client_id)
  if not record then
    return nil, problem
  end
  if not Registry.has_member(record, project) then
    return 'unchanged'
  end

  Registry.remove_member(ctx, record, project)
  return 'written'
end)
