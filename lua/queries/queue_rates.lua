-- Finds the first event of the current minute and of those before it.
-- Flags:     no-writes
-- Arguments: number of minutes
-- Reply:     time, the profile's key, the number after the newest event; per minute, oldest first: the number of its
--            first event and a fingerprint of that event. There are no minutes without star scope.
-- Cost:      O(log^2 N) per minute, for at most MAX_MINUTES
local History = require('lib.history')
local Script = require('lib.script')
local int = require('lib.codec').int
local MAX_MINUTES, MINUTE_MS = 60, 60000

-- Searches for the middle minute first, which narrows the range of events for all the others.
local function find_starts(ctx, rows, first_minute, last_minute, low, high)
  if first_minute > last_minute then return end
  local middle = math.floor((first_minute + last_minute) / 2)
  local start = History.search(ctx, middle * MINUTE_MS, low, high)
  local event = History.get(ctx, start)
  find_starts(ctx, rows, first_minute, middle - 1, low, start)
  rows[#rows + 1] = { start, event and event.entity_id .. ' ' .. int(event.at) or '' }
  find_starts(ctx, rows, middle + 1, last_minute, start, high)
end

return Script.query(function(ctx, minutes)
  if not ctx.star then return { ctx.now_text, ctx.profile_key, 0, {} } end
  local rows, minute = {}, math.floor(ctx.now / MINUTE_MS)
  local low, high = History.bounds(ctx)
  find_starts(ctx, rows, minute - math.min(MAX_MINUTES, tonumber(minutes)) + 1, minute, low, high)
  return { ctx.now_text, ctx.profile_key, high, rows }
end)
