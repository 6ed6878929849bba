-- Adds a grant to a principal, or a participant to a quorum.
-- Flags:     none
-- Arguments: 'principal', client ID, project; or 'quorum', quorum ID, client ID
-- Reply:     effect; 1 if the call made a change, else 0
-- Errors:    UNKNOWN_PRINCIPAL, UNKNOWN_QUORUM, LIMIT_REACHED
-- Cost:      O(1)
-- Retry:     returns the first result
local Limits = require('limits')
local Registry = require('lib.registry')
local MAX_MEMBERS = { principal = Limits.grants, quorum = Limits.participants }

return Registry.script(function(ctx, family, id, member)
  local record, problem = Registry.read(ctx, family, id)
  if not record then return nil, problem end
  if family == 'quorum' and not Registry.read(ctx, 'principal', member) then return nil, 'UNKNOWN_PRINCIPAL' end
  if Registry.has_member(record, member) then return 'unchanged' end
  if Registry.count_members(record) >= MAX_MEMBERS[family] then return nil, 'LIMIT_REACHED' end

  Registry.add_member(ctx, record, member)
  return 'written'
end)
