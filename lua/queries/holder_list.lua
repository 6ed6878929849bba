-- Lists the drained holders. Like the events of operator controls, they need star scope.
-- Flags:     no-writes
-- Arguments: none
-- Reply:     their names
-- Cost:      O(Limits.drained)
local Holders = require('engine.scheduling.holders')
local Script = require('entry.script')

return Script.query(function(ctx)
  if not ctx.star then
    return {}
  end
  local drained = Holders.list(ctx)
  return drained
end)
