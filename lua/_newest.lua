-- `newest` indexes the newest lane of each quorum. It is trusted only while its lane count matches the lane indexes.
local LANE_STATES = { 'open', 'in_progress', 'done', 'failed', 'cancelled' }

-- Return the lane count stored in `newest` and the actual count, or nil if the key is unreadable.
local function lanes_known()
  local known, there = redis.pcall('ZSCORE', key_newest(), ''), 0
  if type(known) == 'table' then return nil end
  for _, state in ipairs(LANE_STATES) do there = there + redis.call('ZCARD', key_lanes(state, 'all', '')) end
  return tonumber(known or '0'), there
end
