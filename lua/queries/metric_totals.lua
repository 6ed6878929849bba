-- Reads the job counts and durations that metrics.lua keeps for Prometheus. Operators only.
-- Flags:     no-writes
-- Arguments: none
-- Reply:     fields and amounts, alternating. A field can occur twice, and the caller must then add its two amounts
-- Errors:    DENIED
-- Cost:      O(fields), of which metrics.lua keeps about 10,000 at most
local Metrics = require('engine.store.metrics')
local Script = require('entry.script')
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
