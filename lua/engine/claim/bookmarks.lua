-- Remembers how far the claims of one scope (see scope.lua) have read each rotation, so that they pass the projects of
-- other scopes only once.
--
-- A bookmark has a position, and lists every project of the scope that stands at or before it. Suppose that a rotation
-- has 300 other projects, then A, then 300 more, and then B. A bookmark just before B lists only A. It stays true while
-- the rotation changes, because a project can only join at the back, move to the back, or leave.
--
-- The Redis hash `turn:bookmarks <scope's digest>` maps a kind to a JSON list of the position and the projects. It is
-- only a cache, and expires ten minutes after its first write.
local Scope = require('engine.scheduling.scope')
local int = require('lib.codec').int

local call = redis.call
local TTL_MS = '600000'
local Bookmarks = {}

local function key_of(ctx, spec)
  return ctx.prefix .. 'turn:bookmarks ' .. Scope.digest(ctx, spec)
end

-- Reads the bookmarks of the claim's kinds with one command. Returns their texts by kind, with false for a missing one.
local function read_all(ctx, spec)
  local texts = {}
  for n, text in ipairs(call('HMGET', key_of(ctx, spec), '', unpack(spec.kinds))) do
    texts[spec.kinds[n - 1] or ''] = text
  end
  return texts
end

-- Returns the position and the projects of the bookmark in a kind's rotation. Without one, the position is 0.
function Bookmarks.get(ctx, spec, kind)
  ctx.bookmarks = ctx.bookmarks or read_all(ctx, spec)
  local text = ctx.bookmarks[kind]
  if text == nil then -- a claim of any kind also reads the rotations of the limited kinds
    text = call('HGET', key_of(ctx, spec), kind)
  end
  local projects = text and cjson.decode(text) or { '0' }
  return table.remove(projects, 1), projects
end

-- Stores a bookmark. `entries` must include each of the scope's entries up to `position`.
function Bookmarks.set(ctx, spec, kind, position, entries)
  local fields = { int(position) }
  for _, entry in ipairs(entries) do
    if entry.position <= position then
      fields[#fields + 1] = entry.project
    end
  end
  local key = key_of(ctx, spec)
  ctx.bookmarks[kind] = cjson.encode(fields)
  call('HSET', key, kind, ctx.bookmarks[kind])
  call('PEXPIRE', key, TTL_MS, 'NX')
end

return Bookmarks
