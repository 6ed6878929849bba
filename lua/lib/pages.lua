-- Pages through an index of `<project>:<name>` entries. Projects that the caller may not see never affect the cursor.
-- Nor do they affect the cost, unless the caller has too many grants to list (see `Auth.projects`).
local Auth = require('lib.auth')
local Codec = require('lib.codec')

local Pages = {}

-- Returns the sorted `<project>:` prefixes of the entries that the caller may see. The prefix '' matches every entry.
-- Returns nil if there are too many.
local function name_prefixes(ctx, project)
  if project then
    return Auth.covers(ctx, project) and { Codec.escape(project) .. ':' } or {}
  end
  if ctx.has_wildcard then
    return { '' }
  end
  local projects = Auth.projects(ctx)
  if not projects then
    return nil
  end
  local prefixes = {}
  for n, granted in ipairs(projects) do
    prefixes[n] = Codec.escape(granted) .. ':'
  end
  table.sort(prefixes)
  return prefixes
end

-- Returns the end of the range of a prefix's entries up to the entry `last`, or nil if they all come after it.
local function range_end(prefix, last)
  if last and last:sub(1, #prefix) == prefix then
    return '[' .. last
  end
  if last and prefix > last:match('^[^:]*:?') then
    return nil
  end
  -- End the range before `<project>;`. That covers every `<project>:` entry, because ';' follows ':' in ASCII.
  return prefix == '' and '+' or '(' .. prefix:sub(1, -2) .. ';'
end

-- Returns up to `count` entries after the cursor that have one of the prefixes.
local function read_prefixes(key, prefixes, cursor, count, last)
  local names = {}
  for _, prefix in ipairs(prefixes) do
    local from = cursor:sub(1, #prefix) == prefix and cursor or prefix > cursor:match('^[^:]*:?') and prefix
    local to = from and #names < count and range_end(prefix, last)
    if to then
      for _, name in ipairs(redis.call('ZRANGE', key, '(' .. from, to, 'BYLEX', 'LIMIT', 0, count - #names)) do
        names[#names + 1] = name
      end
    end
  end
  return names
end

-- Like `read_prefixes`, but goes through the entries of all projects, and keeps those that the caller has a grant for.
local function read_granted(ctx, key, cursor, count, last)
  local names = {}
  repeat
    local page = redis.call('ZRANGE', key, '(' .. cursor, last and '[' .. last or '+', 'BYLEX', 'LIMIT', 0, count)
    for _, name in ipairs(page) do
      if #names < count and Auth.granted(ctx, (Codec.split(name))) then
        names[#names + 1] = name
      end
    end
    cursor = page[count]
  until #names == count or not cursor
  return names
end

-- Returns up to `size` entries after the cursor, and the next cursor ('' at the end). If `project` is given, reads only
-- that project's entries. If `last` is given, the entries end with it, or where it would stand.
--
-- Lua compares the prefixes by the server's locale, so a client cannot tell which of two cursors comes first.
function Pages.read(ctx, index, cursor, size, project, last)
  local key = ctx.prefix .. index
  local prefixes = name_prefixes(ctx, project)
  local names = prefixes and read_prefixes(key, prefixes, cursor, size + 1, last)
    or read_granted(ctx, key, cursor, size + 1, last)
  if #names <= size then
    return names, ''
  end
  table.remove(names)
  return names, names[size]
end

return Pages
