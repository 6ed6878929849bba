-- Lists the paused holders (worker processes). A caller without the wildcard grant gets an empty list.
-- Flags:     no-writes
-- Arguments: none
-- Reply:     their names
-- Cost:      O(Limits.drained)
local Holders = require('engine.scheduling.holders')
local Script = require('entry.script')

return Script.query(function(ctx)
  if not ctx.has_wildcard then
    return {}
  end
  local paused = Holders.list(ctx)
  return paused
end)
