-- Returns the caller's own grants.
-- Flags:     no-writes
-- Arguments: none
-- Reply:     project names, including '*' for the wildcard grant
-- Cost:      O(grants)
local Auth = require('lib.auth')
local Script = require('entry.script')

return Script.query(function(ctx)
  return ctx.operator and { '*' } or Auth.projects(ctx)
end)
