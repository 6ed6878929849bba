-- Reads the next entries of a rotation that belong to a claim's scope (see scope.lua).
--
-- An entry has `project` and `position`. Projects that `Queues.park` has hidden are left out. A page never depends on
-- the projects outside the scope, but the way to read it depends on the size of the scope:
--
--   all projects    read the front of the rotation
--   a few           look each of them up. The response time then does not show whether other projects have work
--   many            read on from a bookmark (see bookmarks.lua), and skip the projects outside the scope
local Bookmarks = require('engine.claim.bookmarks')
local Codec = require('lib.codec')
local Events = require('lib.events')
local Queues = require('engine.store.queues')
local Scope = require('engine.scheduling.scope')

local call = redis.call
local int = Codec.int
local TEXT = Codec.TEXT
local LAST_POSITION = Queues.PARKED - 1
local BEFORE_PARKED = '(' .. int(Queues.PARKED)
-- How many more entries than it needs each read of `scan` asks for. Reading on beyond these would cost more than
-- looking up the whole scope.
local SCAN_MARGINS = { 0, 16, 128 }
-- The margin of all further reads, for a scope that is too large to look up.
local LONG_MARGIN = 1000
local RotationPages = {}

local function is_earlier(a, b)
  return a.position < b.position
end

-- Returns the entries of `projects` up to the position `last`, in order.
local function look_up(key, projects, last)
  local entries = {}
  if not projects[1] then
    return entries
  end
  for n, score in ipairs(call('ZMSCORE', key, unpack(projects))) do
    local position = score and tonumber(score)
    if position and position <= last then
      entries[#entries + 1] = { project = projects[n], position = position }
    end
  end
  if entries[2] then
    table.sort(entries, is_earlier)
  end
  return entries
end

-- Returns the first `size` of these entries that come after the position `after`, in reverse order.
local function cut_page(entries, after, size)
  local first = 1
  while entries[first] and entries[first].position <= after do
    first = first + 1
  end
  local page = {}
  for n = math.min(#entries, first + size - 1), first, -1 do
    page[#page + 1] = entries[n]
  end
  return page
end

local function read_range(key, after_text, offset, count)
  return call(
    'ZRANGE',
    key,
    '(' .. after_text,
    BEFORE_PARKED,
    'BYSCORE',
    'LIMIT',
    TEXT[offset],
    TEXT[count],
    'WITHSCORES'
  )
end

local function read_front(key, after, size)
  local found = read_range(key, int(after), 0, size)
  local page = {}
  for n = #found - 1, 1, -2 do
    page[#page + 1] = { project = found[n], position = tonumber(found[n + 1]) }
  end
  return page
end

-- Appends the scope's entries behind the position `mark` to `entries`, until `missing` of them are after the position
-- `after` or the rotation ends. Returns the entries, and whether other projects stood in the way.
local function scan(ctx, spec, key, entries, mark, after, missing)
  local offset = 0
  local has_skipped = false
  local reads = 0
  while reads < #SCAN_MARGINS or not Scope.projects(ctx, spec) do
    reads = reads + 1
    local count = missing + (SCAN_MARGINS[reads] or LONG_MARGIN)
    local found = read_range(key, mark, offset, count)
    for n = 1, #found, 2 do
      if Scope.has(ctx, spec, found[n]) then
        local position = tonumber(found[n + 1])
        entries[#entries + 1] = { project = found[n], position = position }
        missing = position > after and missing - 1 or missing
      else
        has_skipped = true
      end
      if missing == 0 then
        return entries, has_skipped
      end
    end
    if #found < 2 * count then
      return entries, has_skipped
    end
    offset = offset + count
  end
  return look_up(key, Scope.projects(ctx, spec), LAST_POSITION), true
end

local function read_from_bookmark(ctx, spec, key, kind, after, size)
  local mark, listed = Bookmarks.get(ctx, spec, kind)
  local entries = {}
  local missing = size
  for _, entry in ipairs(look_up(key, listed, tonumber(mark))) do
    -- A bookmark is only a hint, and never stands in for a grant.
    if Scope.has(ctx, spec, entry.project) then
      entries[#entries + 1] = entry
      missing = entry.position > after and missing - 1 or missing
    end
  end
  local has_left = #entries < #listed
  local has_skipped = false
  if missing > 0 then
    entries, has_skipped = scan(ctx, spec, key, entries, mark, after, missing)
  end
  local page = cut_page(entries, after, size)
  if has_skipped then
    -- Move the bookmark to just before the page's last entry, or to the end of the rotation if we have read that far.
    local position = #page == size and page[1].position - 1 or Events.newest(ctx) + ctx.offset
    Bookmarks.set(ctx, spec, kind, position, entries)
  elseif has_left then
    Bookmarks.set(ctx, spec, kind, tonumber(mark), entries)
  end
  return page
end

-- Returns the scope's next `size` entries after the position `after` in a kind's rotation, in reverse order.
function RotationPages.read(ctx, spec, kind, after, size)
  local key = ctx.prefix .. 'rotation:' .. kind
  if Scope.is_all(ctx, spec) then
    return read_front(key, after, size)
  end
  local projects = Scope.few_projects(ctx, spec)
  if projects then
    return cut_page(look_up(key, projects, LAST_POSITION), after, size)
  end
  return read_from_bookmark(ctx, spec, key, kind, after, size)
end

return RotationPages
