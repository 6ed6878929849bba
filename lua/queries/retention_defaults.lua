-- Reports the default retention limits on this server. Operators only.
-- The defaults depend on `maxmemory` as a script reads it from INFO. A client cannot compute them, because a server may
-- allow INFO for clients but deny it to scripts.
-- Flags:     no-writes
-- Arguments: the names of the limits
-- Reply:     their defaults, in the same order
-- Errors:    DENIED
-- Cost:      O(1)
local Memory = require('lib.memory')
local Script = require('entry.script')

return Script.query(function(ctx, ...)
  if not ctx.operator then
    return nil, 'DENIED'
  end
  local defaults = {}
  for n, name in ipairs({ ... }) do
    defaults[n] = Memory.default_limit(ctx, name)
  end
  return defaults
end)
