-- Registers a principal. Adding an identical one again changes nothing.
-- Flags:     allow-oom
-- Arguments: the principal's client ID, whether it is a conductor ('1' or '0'), its grants (without duplicates)
-- Reply:     effect (such as 'written'); 1 if the call made a change, else 0
-- Errors:    PRINCIPAL_EXISTS if the existing principal is disabled, or has a different role or different grants
-- Cost:      O(grants)
-- Retry:     returns the first result if that call replied 'written'; otherwise runs again
local Registry = require('lib.registry')
local Script = require('entry.script')

local function is_identical(principal, conductor, grants)
  for _, project in ipairs(grants) do
    if not Registry.has_member(principal, project) then
      return false
    end
  end
  return principal.state == 'live' and principal.conductor == conductor and Registry.count_members(principal) == #grants
end

return Script.registry(function(ctx, client_id, conductor, ...)
  local grants = { ... }
  local existing = Registry.read(ctx, 'principal', client_id, 'conductor')
  if existing and is_identical(existing, conductor, grants) then
    return 'unchanged'
  end
  if existing then
    return nil, 'PRINCIPAL_EXISTS'
  end

  Registry.add_principal(ctx, client_id, conductor, grants)
  return 'written'
end)
