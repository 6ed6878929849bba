-- Authenticates the caller and returns its role.
-- Flags:     no-writes
-- Reply:     client ID, conductor ('1' or ''), whether it has the wildcard grant ('1' or '')
-- Cost:      O(1)
local Script = require('entry.script')

return Script.query(function(ctx)
  return { ctx.actor, ctx.conductor and '1' or '', ctx.has_wildcard and '1' or '' }
end)
