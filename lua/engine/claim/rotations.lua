-- Decides which project a claim serves next. Each kind has a rotation: a sorted set of the projects that have such
-- jobs, in round-robin order (see queues.lua). A claim merges the rotations of the kinds that it has room for.
--
-- A project's score is its position. All positions come from one counter, so the lowest has waited longest. Suppose
-- that `email` has project A at 10 and B at 30, and `report` has A at 20. The turns then go to A, A and B.
--
-- Only a page of each rotation is read (see rotation_pages.lua), so 1,000 waiting projects cost about as much as 20.
--
-- A claim keeps a table for each rotation that it reads:
--   kind        its kind, or '' for the rotation that covers all kinds
--   n           the index of the kind in the claim spec
--   after       the position of the last entry that had its turn
--   page        the entries that come next, each with `project` and `position`. They are in reverse order, for popping
--   projects    how many projects were left when the page was read; infinite if the page was full
--   room        how many jobs of the kind the caller could take when the page was read
--   is_closed   set by claims.lua when no further project can get a slot of the kind's limit
--   next_shares for each project, how many jobs ahead.lua allows in that project's next turn
local ClaimSpec = require('engine.scheduling.claim_spec')
local Codec = require('lib.codec')
local Controls = require('engine.scheduling.controls')
local RotationPages = require('engine.claim.rotation_pages')
local Scope = require('engine.scheduling.scope')

local call = redis.call
local int = Codec.int
local TEXT = Codec.TEXT
local max = math.max
local min = math.min
local ROTATIONS_PER_STEP = 50
local Rotations = {}

-- Returns the projects of the claim's scope (see scope.lua), or false if it has too many to list cheaply.
function Rotations.listed_projects(ctx, spec)
  return not Scope.is_all(ctx, spec) and Scope.few_projects(ctx, spec)
end

-- Returns the first projects of the claim's scope that have work: all of them, or more than Scope.FEW. Parked projects
-- (see `Queues.park`) may be left out.
local function projects_with_work(ctx, spec)
  if Scope.is_all(ctx, spec) then
    return call('ZRANGE', ctx.prefix .. 'rotation:', '0', TEXT[Scope.FEW])
  end
  local projects = {}
  for n, entry in ipairs(RotationPages.read(ctx, spec, '', 0, Scope.FEW + 1)) do
    projects[n] = entry.project
  end
  return projects
end

-- Returns the set of the kinds that may have work, or nil if there are more than Scope.FEW projects to check. For a
-- worker with 200 kinds and 3 projects, 3 ZMSCORE commands save reading up to 200 empty rotations.
local function kinds_with_work(ctx, spec, kinds)
  local listed = Rotations.listed_projects(ctx, spec)
  local projects = listed or projects_with_work(ctx, spec)
  if #projects > Scope.FEW then
    return nil
  end
  local found = { [''] = true }
  if ctx.controls and not listed and not Scope.is_all(ctx, spec) then
    -- A parked project is missing from `projects`, but it has jobs only of limited kinds.
    for _, kind in ipairs(Controls.limited_kinds(ctx)) do
      found[kind] = true
    end
  end
  for _, project in ipairs(projects) do
    for n, bound in ipairs(call('ZMSCORE', ctx.prefix .. 'kinds:' .. project, unpack(kinds))) do
      if bound then
        found[kinds[n]] = true
      end
    end
  end
  return found
end

-- Returns the rotations that the claim reads. A claim that accepts any kind reads the rotation that covers all kinds,
-- and also the rotation of each limited kind. A limited kind's rotation decides which project gets the next free slot.
-- It also still lists the projects that `Queues.park` has hidden in the rotation for all kinds.
function Rotations.open(ctx, chunk)
  local kinds = chunk.spec.kinds
  if chunk.is_any_kind and ctx.controls then
    kinds = { '', unpack(Controls.limited_kinds(ctx)) }
  end
  local with_work = kinds[2] and kinds_with_work(ctx, chunk.spec, kinds)
  local after = tonumber(chunk.cursor) or 0
  local rotations = {}
  for n, kind in ipairs(kinds) do
    if not with_work or with_work[kind] then
      rotations[#rotations + 1] = { kind = kind, n = chunk.is_any_kind and 1 or n, after = after, page = {} }
    end
  end
  return rotations
end

-- Returns a rotation's next page, without paused projects. A paused project keeps its position, so it ends up at the
-- front of the rotation. We therefore read one extra entry per paused project, and the page may be longer than `size`.
local function read_unpaused(ctx, spec, rotation, size)
  local paused = Controls.count_paused_projects(ctx)
  local page = RotationPages.read(ctx, spec, rotation.kind, rotation.after, size + paused)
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

-- Returns a rotation's next entry. Returns nil if the rotation is exhausted or closed, if the caller can take no more
-- jobs of the kind, or if the kind is at its limit.
local function peek(ctx, chunk, rotation)
  local room = ClaimSpec.free(chunk.spec, rotation.n)
  if rotation.is_closed or room <= 0 then
    return nil
  end
  if ctx.controls then
    room = min(room, Controls.capacity(ctx, rotation.kind))
  end
  if room <= 0 then
    chunk.met_limit = true
    return nil
  end
  if not rotation.page[1] then
    -- Read enough projects for this rotation's part of the chunk, plus one to learn whether there are more. For
    -- example, with 12 jobs to claim from 3 rotations, read 4 + 1 entries.
    local size = min(room, math.ceil(chunk.size / #chunk.rotations)) + 1
    rotation.page = read_unpaused(ctx, chunk.spec, rotation, size)
    rotation.projects = #rotation.page < size and #rotation.page or math.huge
    rotation.room = room
  end
  return rotation.page[#rotation.page]
end

-- Returns the next turn: its rotation, its project, and how many jobs the project may take. Returns nil if no turn is
-- left. Also removes from `chunk.rotations` each rotation that has no more turns to give.
function Rotations.next_turn(ctx, chunk)
  local open = {}
  local oldest
  local oldest_position = math.huge
  -- The number of turns in one round: one for each project in each open rotation.
  local turns = 0
  for _, rotation in ipairs(chunk.rotations) do
    local entry = peek(ctx, chunk, rotation)
    if entry then
      open[#open + 1] = rotation
      turns = turns + rotation.projects
      if entry.position < oldest_position then
        oldest = rotation
        oldest_position = entry.position
      end
    end
  end
  chunk.rotations = open
  chunk.steps = chunk.steps - #open / ROTATIONS_PER_STEP
  if not oldest then
    return nil
  end
  oldest.after = oldest_position
  -- Split the chunk equally among the turns. If project A has emails and reports, and B has emails, there are 3 turns,
  -- so each gets 4 jobs of a chunk of 12. The share is smaller if the caller has little room for this kind.
  -- If any rotation's page was full, the number of turns is unknown, and each turn gets one job.
  local share = math.floor(min(chunk.size / turns, oldest.room / oldest.projects))
  return oldest, table.remove(oldest.page).project, max(1, share)
end

-- Moves a project that has just been served to the back of a kind's rotation.
function Rotations.move_to_back(ctx, kind, project)
  -- Use the latest position (see queues.lua). No other project in this rotation has it, because serving this project
  -- has just written a new event.
  local position = ctx.newest_event + ctx.offset
  call('ZADD', ctx.prefix .. 'rotation:' .. kind, 'XX', int(position), project)
end

-- Moves a project to the back of `kind`'s rotation (its round-robin order). A project can take `report` jobs during its
-- turn in the `email` rotation. If `report` has a limit, we call this so that other projects come first for its next
-- slot. Also drops the cached page for `kind`, because the order has changed.
function Rotations.move_out_of_turn(ctx, chunk, kind, project)
  Rotations.move_to_back(ctx, kind, project)
  for _, rotation in ipairs(chunk.rotations) do
    if rotation.kind == kind then
      rotation.page = {}
    end
  end
end

return Rotations
