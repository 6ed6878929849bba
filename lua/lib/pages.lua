-- Pages through an index of `<project>:<name>` entries. Projects that the caller may not see are never read, so they
-- affect neither the cost nor the cursor.
local Auth = require('lib.auth')
local Codec = require('lib.codec')

local Pages = {}

-- Returns the sorted `<project>:` prefixes of the entries that the caller may see. The prefix '' matches every entry.
local function name_prefixes(ctx, project)
  if project then
    return Auth.covers(ctx, project) and { Codec.escape(project) .. ':' } or {}
  end
  if ctx.has_wildcard then
    return { '' }
  end
  local prefixes = {}
  for n, granted in ipairs(Auth.projects(ctx)) do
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

-- Returns up to `size` entries after the cursor, and the next cursor ('' at the end). If `project` is given, reads only
-- that project's entries. If `last` is given, the entries end with it, or where it would stand.
--
-- Lua compares the prefixes by the server's locale, so a client cannot tell which of two cursors comes first.
function Pages.read(ctx, index, cursor, size, project, last)
  local names = {}
  for _, prefix in ipairs(name_prefixes(ctx, project)) do
    local from = cursor:sub(1, #prefix) == prefix and cursor or prefix > cursor:match('^[^:]*:?') and prefix
    local to = from and #names <= size and range_end(prefix, last)
    if to then
      local page = redis.call('ZRANGE', ctx.prefix .. index, '(' .. from, to, 'BYLEX', 'LIMIT', 0, size + 1 - #names)
      for _, name in ipairs(page) do
        names[#names + 1] = name
      end
    end
  end
  if #names <= size then
    return names, ''
  end
  table.remove(names)
  return names, names[size]
end

return Pages
