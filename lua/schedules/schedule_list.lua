-- Lists the schedules in the caller's projects.
-- Flags:     no-writes
-- Arguments: cursor, within_ms. Schedules that are not due within that many milliseconds are left out, unless they are
--            declared in code. Pass '' as within_ms to list all. A call without arguments only reads the time.
-- Reply:     time, next cursor ('' at the end), schedules as JSON
-- Cost:      O(grants * log N + PAGE_SIZE)
local Pages = require('lib.pages')
local Schedules = require('engine.lifecycle.schedules')
local Script = require('entry.script')

local PAGE_SIZE = 100

local function is_wanted(ctx, id, within_ms)
  if within_ms == '' then
    return true
  end
  local times = redis.pcall('HMGET', ctx.prefix .. 'schedule:' .. id, 'next_at', 'declared_at')
  return times[2] ~= '0' or (tonumber(times[1] or '') or 0) <= ctx.now + within_ms
end

return Script.query(function(ctx, cursor, within_ms)
  if not cursor then
    return { ctx.now_text, '', {} }
  end
  local rows = {}
  local ids, next_cursor = Pages.read(ctx, 'schedules', cursor, PAGE_SIZE)
  for _, id in ipairs(ids) do
    if is_wanted(ctx, id, within_ms) then
      local schedule = Schedules.read(ctx, id)
      schedule.status = Schedules.status(ctx, schedule)
      if within_ms == '' and not schedule.damaged then
        schedule.blocked_by, schedule.ran_at = Schedules.find_skip(schedule)
      end
      schedule.key = nil -- clients do not need it
      rows[#rows + 1] = cjson.encode(schedule)
    end
  end
  return { ctx.now_text, next_cursor, rows }
end)
