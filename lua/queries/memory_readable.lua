-- Reports whether scripts can read the server's memory. Operators only.
-- A client cannot find that out with INFO, because a server may allow it for clients but deny it to scripts.
-- Flags:     no-writes
-- Arguments: none
-- Reply:     1 or 0
-- Errors:    DENIED
-- Cost:      O(1)
local Memory = require('lib.memory')
local Script = require('entry.script')

return Script.query(function(ctx)
  if not ctx.operator then
    return nil, 'DENIED'
  end
  return Memory.read(ctx).used > 0 and 1 or 0
end)
