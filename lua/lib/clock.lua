-- The server's clock. Tests replace this module when they load the scripts, and use `_prefix` to find their own clock.
local Clock = {}

-- Returns the time in whole milliseconds since the epoch.
function Clock.now(_prefix)
  local time = redis.call('TIME')
  return time[1] * 1000 + math.floor(time[2] / 1000)
end

return Clock
