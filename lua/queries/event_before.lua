-- Finds the last retained event before a point in time.
-- Flags:     no-writes
-- Arguments: 'ago' and a duration in ms, or 'at' and a timestamp
-- Reply:     the event's number, or 0 if there is none
-- Errors:    DENIED
-- Cost:      O(log^2 N)
local History = require('lib.history')
local Script = require('entry.script')

return Script.query(function(ctx, mode, ms)
  if not ctx.has_wildcard then
    return nil, 'DENIED'
  end
  return History.last_before(ctx, mode == 'ago' and ctx.now - ms or tonumber(ms))
end)
