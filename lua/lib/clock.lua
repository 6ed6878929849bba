-- The server's clock. Tests replace this module with a fake clock, which reads the time from a key under the profile's
-- prefix. That is why `now` takes the unused argument `_prefix`.
local NUMBER = require('lib.codec').NUMBER

local call = redis.call
local Clock = {}

-- Returns the time in whole milliseconds since the epoch.
function Clock.now(_prefix)
  local time = call('TIME')
  local milliseconds = time[2] / 1000
  return NUMBER[time[1]] * 1000 + (milliseconds - milliseconds % 1)
end

return Clock
