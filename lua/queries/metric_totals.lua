-- Reads the totals of engine.metrics. Operators only.
-- Flags:     no-writes
-- Arguments: none
-- Reply:     fields and amounts, alternating; a field that occurs twice has the sum of its amounts
-- Cost:      O(fields), of which engine.metrics keeps about 10,000 at most
local Metrics = require('engine.metrics')
local Script = require('lib.script')
local int = require('lib.codec').int

return Script.query(function(ctx)
  if not ctx.operator then
    return nil, 'DENIED'
  end
  local reply = redis.call('HGETALL', ctx.prefix .. 'metrics')
  for field, amount in pairs(Metrics.sum_by_field(Metrics.read_recent(ctx))) do
    table.insert(reply, field)
    table.insert(reply, int(amount))
  end
  return reply
end)
