#!lua flags=no-writes
-- Take a consistent snapshot of several keys.
-- Request: reads, encoded as in _inspect.lua; about 300, or one per participant of a quorum
-- Reply:   the value of each read
-- Refuses: nothing
-- Touches: nothing
-- Cost:    O(R log N) for R reads, plus at most 10,000 fields per HGETALL
-- Again:   returns the current values
-- Pieces:  call, event_lookup, inspect

-- check
local values, n = {}, 7
while n <= #ARGV do
  local value, following = inspect(n)
  values[#values + 1], n = value or false, following
end
return values
