-- Removes a grant from a principal, or a participant from a quorum.
-- Flags:     allow-oom
-- Arguments: 'principal', client ID, project; or 'quorum', quorum ID, client ID
-- Reply:     effect; 1 if the call made a change, else 0
-- Errors:    UNKNOWN_PRINCIPAL, UNKNOWN_QUORUM
-- Cost:      O(1)
-- Retry:     returns the first result
local Registry = require('lib.registry')

return Registry.script(function(ctx, family, id, member)
  local record, problem = Registry.read(ctx, family, id)
  if not record then return nil, problem end
  if not Registry.has_member(record, member) then return 'unchanged' end

  Registry.remove_member(ctx, record, member)
  return 'written'
end)
