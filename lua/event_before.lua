#!lua flags=no-writes
-- Find the event with which a time begins, by halving.
-- Request: 'ago' or 'at'; milliseconds before the present, or an instant
-- Reply:   server time, the number of the last event before that instant, '0' when there is none
-- Refuses: nothing
-- Touches: history
-- Cost:    O(log^2 N): N events; at most 60 are read
-- Again:   the same, as long as the history is not trimmed
-- Pieces:  clock, call
local instant = ARGV[7] == 'ago' and now - tonumber(ARGV[8]) or tonumber(ARGV[8])

-- check
local function number_of(event) return event and tonumber(event[1]:match('^%d+')) end

local low = number_of(redis.call('XRANGE', key_history(), '-', '+', 'COUNT', 1)[1]) or 1
local high = (number_of(redis.call('XREVRANGE', key_history(), '+', '-', 'COUNT', 1)[1]) or 0) + 1
while low < high do
  local middle = math.floor((low + high) / 2)
  local event = redis.call('XRANGE', key_history(), whole(middle) .. '-0', '+', 'COUNT', 1)[1]
  local at = event and tonumber(event[2][12]) or math.huge
  if at < instant then low = number_of(event) + 1 else high = middle end
end
return { whole(now), whole(low - 1) }
