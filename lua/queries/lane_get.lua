-- Returns a lane.
-- Flags:     no-writes
-- Arguments: lane ID, field names
-- Reply:     time, the fields' values ('' if unset)
-- Errors:    UNKNOWN_LANE
-- Cost:      O(fields)
local Lanes = require('lib.lanes')
local Script = require('lib.script')

return Script.query(function(ctx, lane_id, ...)
  if not Lanes.read_visible(ctx, lane_id) then return nil, 'UNKNOWN_LANE' end
  local values = redis.call('HMGET', ctx.prefix .. 'lane:' .. lane_id, ...)
  for n = 1, #values do values[n] = values[n] or '' end
  return { ctx.now_text, values }
end)
