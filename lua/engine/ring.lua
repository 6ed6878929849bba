-- The order of projects for a claim of several kinds.
--
-- A set of kinds cannot have a rotation, as a single kind does: every enqueue would have to update it. Instead, each
-- project has a fixed position on a ring (see engine.queues), and a claim continues after the project served last.
-- That place is kept per principal and set of kinds, so that claims for other work cannot make it skip a project.
--
--   ring_cursors:<client ID>   digest of kinds and projects to the position of the project served last
local Codec = require('lib.codec')
local Events = require('lib.events')
local Queues = require('engine.queues')
local call, int, POSITION, SIZE = redis.call, Codec.int, Queues.RING_POSITION, Queues.RING_SIZE
local MAX_CURSORS, TTL_MS = 1000, 7 * 86400000
local Ring = { PAGE_SIZE = 16 }

-- Parses the cursor of a claim that stopped at its work bound. Returns nil if it is malformed.
function Ring.parse_cursor(cursor)
  local origin, distance = cursor:match('^(%d+):(%d+)$')
  if origin and #origin <= 15 and #distance <= 15 then return tonumber(origin), tonumber(distance) end
end

function Ring.format_cursor(ring) return int(ring.origin) .. ':' .. int(ring.distance) end

-- Starts a walk once around the ring, or continues one. It has come `distance` positions from its `origin`.
function Ring.open(ctx, kinds, projects, cursor)
  local ring = {
    key = ctx.prefix .. 'ring_cursors:' .. ctx.actor,
    field = redis.sha1hex(table.concat(kinds, '\t') .. '\n' .. table.concat(projects or {}, '\t')):sub(1, 20),
  }
  ring.origin, ring.distance = Ring.parse_cursor(cursor or '')
  if not ring.origin then
    -- A new cursor starts anywhere, so that short-lived principals favor no project.
    ring.origin = tonumber(call('HGET', ring.key, ring.field)) or Queues.hash_to_ring(Events.newest(ctx))
    ring.distance = 0
  end
  return ring
end

-- The origin itself comes last, at a distance of SIZE.
local function distance_to(ring, project) return (POSITION[project] - ring.origin - 1) % SIZE + 1 end

function Ring.visit(ring, project) ring.distance = math.max(ring.distance, distance_to(ring, project)) end

-- Returns those of the projects that the walk has not visited, in order.
function Ring.ahead(ring, projects)
  local ahead, distances = {}, {}
  for _, project in ipairs(projects) do
    local distance = distance_to(ring, project)
    if distance > ring.distance and not distances[project] then
      ahead[#ahead + 1], distances[project] = project, distance
    end
  end
  table.sort(ahead, function(a, b) return distances[a] < distances[b] end)
  return ahead
end

local function append_range(projects, key, min_score, count)
  local page = call('ZRANGE', key, min_score, '+inf', 'BYSCORE', 'LIMIT', '0', Codec.TEXT[count])
  for _, project in ipairs(page) do projects[#projects + 1] = project end
  return #page
end

-- Returns the next page of projects that have claimable jobs of any of the kinds. Costs O(kinds x log N).
function Ring.next_with_work(ctx, ring, kinds)
  local projects, after = {}, '(' .. int((ring.origin + ring.distance) % SIZE)
  for _, kind in ipairs(kinds) do
    local key = ctx.prefix .. 'ring:' .. kind
    local missing = Ring.PAGE_SIZE - append_range(projects, key, after, Ring.PAGE_SIZE)
    if missing > 0 then append_range(projects, key, '-inf', missing) end
  end
  local ahead = Ring.ahead(ring, projects)
  return { unpack(ahead, 1, math.min(#ahead, Ring.PAGE_SIZE)) }
end

-- Makes the next walk start after this project.
function Ring.save(ring, project)
  local is_new = call('HSET', ring.key, ring.field, int(POSITION[project])) == 1
  if is_new and call('HLEN', ring.key) > MAX_CURSORS then return call('DEL', ring.key) end
  call('PEXPIRE', ring.key, Codec.TEXT[TTL_MS])
end

return Ring
