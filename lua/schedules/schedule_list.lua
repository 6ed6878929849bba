-- Lists the schedules in the caller's projects.
-- Flags:     no-writes
-- Arguments: cursor ('-' to start, '' for only the time);
--            '' for all, or milliseconds: omit those due later, unless declared in code
-- Reply:     time, next cursor ('' at the end), schedules as JSON
-- Cost:      O(grants * log N + PAGE_SIZE)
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

local function read_range(ctx, min, max, count)
  return redis.call('ZRANGE', ctx.prefix .. 'schedules', min, max, 'BYLEX', 'LIMIT', '0', Codec.TEXT[count])
end

-- Returns the IDs after the cursor, which is a lexical bound. Other projects affect neither the cost nor the cursor.
local function read_page(ctx, cursor)
  if ctx.star then return read_range(ctx, cursor, '+', PAGE_SIZE) end
  local current, projects, ids = cursor:match('^%(([^:]*):'), {}, {}
  for n, project in ipairs(Auth.projects(ctx)) do projects[n] = Codec.escape(project) end
  table.sort(projects)
  for _, project in ipairs(projects) do
    if #ids < PAGE_SIZE and (not current or project >= current) then
      local min = project == current and cursor or '[' .. project .. ':'
      for _, id in ipairs(read_range(ctx, min, '(' .. project .. ';', PAGE_SIZE - #ids)) do ids[#ids + 1] = id end
    end
  end
  return ids
end

return Script.query(function(ctx, cursor, within_ms)
  if cursor == '' then return { ctx.now_text, '', {} } end
  local ids, rows = read_page(ctx, cursor), {}
  for _, id in ipairs(ids) do
    if is_wanted(ctx, id, within_ms) then
      local schedule = Schedules.read(ctx, id)
      schedule.status = Schedules.status(ctx, schedule)
      schedule.key = nil -- clients do not need it
      rows[#rows + 1] = cjson.encode(schedule)
    end
  end
  return { ctx.now_text, ids[PAGE_SIZE] and '(' .. ids[PAGE_SIZE] or '', rows }
end)
