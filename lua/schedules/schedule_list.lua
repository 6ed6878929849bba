-- Lists the schedules in the caller's projects.
-- Flags:     no-writes
-- Arguments: cursor ('' for only the time); '' for all, or milliseconds: omit those due later, unless declared in code
-- Reply:     time, next cursor ('' at the end), schedules as JSON
-- Cost:      O(log N + PAGE_SIZE)
local Auth = require('lib.auth')
local Codec = require('lib.codec')
local Schedules = require('engine.schedules')
local Script = require('lib.script')
local PAGE_SIZE = 100

local function is_wanted(ctx, id, within_ms)
  if within_ms == '' then return true end
  local times = redis.pcall('HMGET', ctx.prefix .. 'schedule:' .. id, 'next_at', 'declared_at')
  return times[2] ~= '0' or (tonumber(times[1] or '') or 0) <= ctx.now + within_ms
end

return Script.query(function(ctx, cursor, within_ms)
  if cursor == '' then return { ctx.now_text, '', {} } end
  local ids, rows = redis.call('ZRANGE', ctx.prefix .. 'schedules', cursor, Codec.int(cursor + PAGE_SIZE - 1)), {}
  for _, id in ipairs(ids) do
    if Auth.covers(ctx, (Codec.split(id))) and is_wanted(ctx, id, within_ms) then
      local schedule = Schedules.read(ctx, id)
      schedule.status = Schedules.status(ctx, schedule)
      schedule.key = nil -- clients do not need it
      rows[#rows + 1] = cjson.encode(schedule)
    end
  end
  return { ctx.now_text, ids[PAGE_SIZE] and Codec.int(cursor + PAGE_SIZE) or '', rows }
end)
