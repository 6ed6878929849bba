-- Whose turn is next. A claim merges the rotations (see queues.lua) of the kinds that it has room for.
--
-- All rotations take their positions from one counter, so the lowest position has waited longest. With A at 10 and B at
-- 30 in the rotation of `email`, and A at 20 in that of `report`, the turns go to A, A and B. Only the front of each
-- rotation is read, so 1,000 waiting projects cost no more than 20. A caller that meets a project outside its grants
-- looks up its own instead, with one command.
--
-- A claim reads each rotation through a table:
--   kind        its kind, or '' for the rotation of any kind
--   n           the index of the kind in the claim spec
--   after       the position of the last entry that had its turn
--   page        the entries that come next, each with `project` and `position`. They are in reverse order, for popping
--   projects    how many projects were left when the page was read; infinite if there were more than a page
--   room        how many jobs of the kind the caller could take then
--   is_closed   set by claims.lua when no further project can get a slot of the kind's limit
--   next_shares by project, how many jobs ahead.lua allows in its next turn
local Auth = require('lib.auth')
local ClaimSpec = require('engine.scheduling.claim_spec')
local Codec = require('lib.codec')
local Controls = require('engine.scheduling.controls')
local Queues = require('engine.store.queues')

local call = redis.call
local int = Codec.int
local TEXT = Codec.TEXT
local max = math.max
local min = math.min
local BEFORE_PARKED = '(' .. int(Queues.PARKED)
local FEW_PROJECTS = 16
local ROTATIONS_PER_STEP = 50
local Rotations = {}

-- Returns the caller's projects if they are few, or if it has named them.
function Rotations.listed_projects(ctx, spec)
  return spec.projects or not ctx.has_wildcard and Auth.few_projects(ctx)
end

-- Returns the set of the kinds that have work, or nil if there are too many projects to ask. For a worker with 200
-- kinds and 3 projects, this takes 3 commands, and spares reading up to 200 empty rotations.
local function kinds_with_work(ctx, spec, kinds)
  local projects = Rotations.listed_projects(ctx, spec)
    or call('ZRANGE', ctx.prefix .. 'rotation:', '0', TEXT[FEW_PROJECTS])
  if #projects > FEW_PROJECTS then
    return nil
  end
  local found = { [''] = true }
  for _, project in ipairs(projects) do
    for n, bound in ipairs(call('ZMSCORE', ctx.prefix .. 'kinds:' .. project, unpack(kinds))) do
      if bound then
        found[kinds[n]] = true
      end
    end
  end
  return found
end

-- Returns the rotations to merge. A claim of any kind also opens the rotation of each kind that has a limit. Those
-- decide who gets the limit's next slot, and reach the projects that have only such kinds (see Queues.park).
function Rotations.open(ctx, batch)
  local kinds = batch.spec.kinds
  if batch.is_any_kind and ctx.controls then
    kinds = { '', unpack(Controls.limited_kinds(ctx)) }
  end
  local with_work = kinds[2] and kinds_with_work(ctx, batch.spec, kinds)
  local after = tonumber(batch.cursor) or 0
  local rotations = {}
  for n, kind in ipairs(kinds) do
    if not with_work or with_work[kind] then
      rotations[#rotations + 1] = { kind = kind, n = batch.is_any_kind and 1 or n, after = after, page = {} }
    end
  end
  return rotations
end

local function is_later(a, b)
  return a.position > b.position
end

-- Returns a page for a caller whose projects are known, by looking each of them up.
local function look_up_page(key, projects, after, size)
  local page = {}
  if not projects[1] then
    return page
  end
  for n, score in ipairs(call('ZMSCORE', key, unpack(projects))) do
    local position = tonumber(score) or 0
    if position > after and position < Queues.PARKED then
      page[#page + 1] = { project = projects[n], position = position }
    end
  end
  if not page[2] then
    return page
  end
  table.sort(page, is_later)
  return { unpack(page, max(1, #page - size + 1)) }
end

-- Returns the next `size` entries of a rotation that belong to the caller's projects, in reverse order.
local function read_page(ctx, spec, rotation, size)
  local key = ctx.prefix .. 'rotation:' .. rotation.kind
  -- Starting from the grants also keeps the response time from revealing whether other projects have work.
  local listed = Rotations.listed_projects(ctx, spec)
  if listed then
    return look_up_page(key, listed, rotation.after, size)
  end
  local after = '(' .. int(rotation.after)
  local entries = call('ZRANGE', key, after, BEFORE_PARKED, 'BYSCORE', 'LIMIT', '0', TEXT[size], 'WITHSCORES')
  local page = {}
  for n = #entries - 1, 1, -2 do
    if not Auth.covers(ctx, entries[n]) then
      return look_up_page(key, Auth.projects(ctx), rotation.after, size)
    end
    page[#page + 1] = { project = entries[n], position = tonumber(entries[n + 1]) }
  end
  return page
end

-- Like `read_page`, without the paused projects. They keep their positions, and so gather at the front of every
-- rotation. With 10 of them, this reads 10 more entries, so the page may be longer than `size`.
local function read_unpaused(ctx, spec, rotation, size)
  local paused = Controls.count_paused_projects(ctx)
  local page = read_page(ctx, spec, rotation, size + paused)
  if paused == 0 then
    return page
  end
  local unpaused = {}
  for _, entry in ipairs(page) do
    if not Controls.is_paused(ctx, 'project', entry.project) then
      unpaused[#unpaused + 1] = entry
    end
  end
  return unpaused
end

-- Returns a rotation's next entry, or nil if it has none, or if the caller or the kind's limits have no room.
local function peek(ctx, batch, rotation)
  local room = ClaimSpec.free(batch.spec, rotation.n)
  if rotation.is_closed or room <= 0 then
    return nil
  end
  if ctx.controls then
    room = min(room, Controls.capacity(ctx, rotation.kind))
  end
  if room <= 0 then
    batch.met_limit = true
    return nil
  end
  if not rotation.page[1] then
    -- For a batch of 12 and 3 kinds, read 4 entries, and a fifth to learn whether there are more.
    local size = min(room, math.ceil(batch.size / #batch.rotations)) + 1
    rotation.page = read_unpaused(ctx, batch.spec, rotation, size)
    rotation.projects = #rotation.page < size and #rotation.page or math.huge
    rotation.room = room
  end
  return rotation.page[#rotation.page]
end

-- Returns the rotation and the project whose turn it is, and how many jobs that project may take in it.
-- Rotations that have nothing more to offer leave `batch.rotations`.
function Rotations.next_turn(ctx, batch)
  local open = {}
  local oldest
  local oldest_position = math.huge
  local turns = 0 -- in one round
  for _, rotation in ipairs(batch.rotations) do
    local entry = peek(ctx, batch, rotation)
    if entry then
      open[#open + 1] = rotation
      turns = turns + rotation.projects
      if entry.position < oldest_position then
        oldest = rotation
        oldest_position = entry.position
      end
    end
  end
  batch.rotations = open
  batch.steps = batch.steps - #open / ROTATIONS_PER_STEP
  if not oldest then
    return nil
  end
  oldest.after = oldest_position
  -- Equal shares: if A has emails and reports and B has emails, each turn gets 4 jobs of a batch of 12.
  local share = math.floor(min(batch.size / turns, oldest.room / oldest.projects))
  return oldest, table.remove(oldest.page).project, max(1, share)
end

-- Moves a project that has just been served to the back of a kind's rotation.
function Rotations.move_to_back(ctx, kind, project)
  local position = ctx.newest_event + ctx.offset -- unique in this rotation, because the claim's event is new
  call('ZADD', ctx.prefix .. 'rotation:' .. kind, 'XX', int(position), project)
end

-- Moves a project to the back of a kind's rotation after it got that kind's jobs in another kind's turn. The entries
-- that the claim has already read from the rotation are then out of date.
function Rotations.move_out_of_turn(ctx, batch, kind, project)
  Rotations.move_to_back(ctx, kind, project)
  for _, rotation in ipairs(batch.rotations) do
    if rotation.kind == kind then
      rotation.page = {}
    end
  end
end

return Rotations
