-- Chooses the jobs to claim. rotations.lua says which project has the next turn, and this module spends that turn.
--
-- A project spends its turn on its highest priority. Among equal priorities, the kind whose turn it is goes first, so
-- that one kind's backlog does not hold up the others. A claim of any kind takes the project's oldest job instead.
local Cascade = require('engine.lifecycle.cascade')
local ClaimSpec = require('engine.scheduling.claim_spec')
local Codec = require('lib.codec')
local Controls = require('engine.scheduling.controls')
local Leases = require('engine.claim.leases')
local Limits = require('limits')
local Queues = require('engine.store.queues')
local Reservations = require('engine.scheduling.reservations')
local Rotations = require('engine.claim.rotations')
local Suspects = require('engine.claim.suspects')
local Timers = require('engine.lifecycle.timers')

local call = redis.call
local int = Codec.int
local PRIORITY_STEP = Queues.PRIORITY_STEP
local MAX_STEPS = 3 * Limits.batch_jobs -- jobs, queues and projects that one call looks at
local MAX_LIMITED = 2 * Limits.limited_kinds -- kinds with a concurrency limit, and kinds with a rate limit
local Claims = {}

local function has_budget(batch)
  return batch.steps > 0 and not Leases.is_full(batch)
end

-- Returns how many jobs of a kind its limits allow a project during a turn in `rotation`.
local function allowance(ctx, rotation, project, kind)
  if not Controls.is_limited(ctx, kind) then
    return math.huge
  end
  if kind == rotation.kind then
    return Reservations.allowance(ctx, Queues.get(ctx, project, kind))
  end
  -- In another kind's turn, it gets only the slots that the projects ahead cannot need: of 3 slots, the third in line
  -- gets one.
  local ahead = call('ZRANK', ctx.prefix .. 'rotation:' .. kind, project) or 0
  return Controls.capacity(ctx, kind) - ahead
end

-- The next two functions choose the kind to spend a turn on. They return the kind and its index in the claim spec, or
-- nil.
-- If another kind competes, the third result is the highest score to take before choosing again.

local function oldest_kind(ctx, rotation, project)
  local last_rank = Controls.has_limits(ctx) and int(MAX_LIMITED + 1) or '1' -- enough for two kinds without a limit
  local kinds = call('ZRANGE', ctx.prefix .. 'kinds:' .. project, '0', last_rank, 'WITHSCORES')
  local first
  for n = 1, #kinds, 2 do
    if allowance(ctx, rotation, project, kinds[n]) > 0 then
      if first then
        return first, 1, kinds[n + 1]
      end
      first = kinds[n]
    end
  end
  if not first and kinds[1] and rotation.kind == '' then
    Queues.park(ctx, project)
  end
  return first, 1
end

local function most_urgent_kind(ctx, batch, rotation, project)
  if not batch.rotations[2] then
    return rotation.kind, rotation.n
  end
  local kinds = {}
  for n, other in ipairs(batch.rotations) do
    kinds[n] = other.kind
  end
  local best
  local best_level = math.huge
  local competitors = 0
  for n, bound in ipairs(call('ZMSCORE', ctx.prefix .. 'kinds:' .. project, unpack(kinds))) do
    if bound then
      local other = batch.rotations[n]
      local level = math.floor(bound / PRIORITY_STEP) -- the negated priority
      local is_better = level < best_level or level == best_level and other == rotation
      if
        is_better
        and ClaimSpec.free(batch.spec, other.n) > 0
        and allowance(ctx, rotation, project, other.kind) > 0
      then
        best = other
        best_level = level
      end
      competitors = competitors + 1
    end
  end
  if not best then
    return nil
  end
  if competitors == 1 then
    return best.kind, best.n
  end
  return best.kind, best.n, int((best_level + 1) * PRIORITY_STEP - 1)
end

-- Leases up to `share` jobs of one of a project's kinds. Returns whether the project may have more to offer.
local function serve_kind(ctx, batch, rotation, project, share)
  local kind, n, max_score
  if batch.is_any_kind then
    kind, n, max_score = oldest_kind(ctx, rotation, project)
  else
    kind, n, max_score = most_urgent_kind(ctx, batch, rotation, project)
  end
  if not kind then
    return false
  end
  local count = math.min(share, ClaimSpec.free(batch.spec, n), allowance(ctx, rotation, project, kind))
  if count <= 0 then
    return false
  end

  local size_before = #batch.claims
  local served_before = batch.served
  batch.lease_until = ctx.now + batch.spec.lease_seconds[n] * 1000
  batch.lease_until_text = int(batch.lease_until)
  local is_empty = Leases.take(ctx, batch, Queues.get(ctx, project, kind), count, max_score)
  ClaimSpec.fill(batch.spec, n, #batch.claims - size_before)
  if batch.served == served_before then
    return not is_empty
  end

  local is_other_kind = kind ~= rotation.kind
  -- A queue that is empty has left its rotation.
  if is_other_kind or not is_empty then
    Rotations.move_to_back(ctx, rotation.kind, project)
  end
  if is_other_kind and Controls.is_limited(ctx, kind) then
    Rotations.move_out_of_turn(ctx, batch, kind, project)
  end
  return not is_empty
end

-- Leases up to `share` jobs of a project. Returns whether the project may have more to offer.
local function take_turn(ctx, batch, rotation, project, share)
  batch.steps = batch.steps - 1
  if ctx.controls and Controls.is_paused(ctx, 'project', project) then
    return false
  end
  if ctx.controls and allowance(ctx, rotation, project, rotation.kind) <= 0 then
    rotation.is_closed = true -- no project behind this one can get a slot either
    batch.met_limit = true
    return false
  end
  local goal = batch.served + share
  repeat
    if not serve_kind(ctx, batch, rotation, project, goal - batch.served) then
      return false
    end
    batch.steps = batch.steps - 1
  until batch.served >= goal or not has_budget(batch)
  return true
end

-- Gives out turns until the batch is full. Returns whether other jobs may be claimable.
local function take_turns(ctx, batch)
  local listed = Rotations.listed_projects(ctx, batch.spec)
  if listed and #listed == 1 and #batch.rotations == 1 then -- there is no order to read
    return take_turn(ctx, batch, batch.rotations[1], listed[1], batch.size)
  end
  repeat
    local rotation, project, share = Rotations.next_turn(ctx, batch)
    if not rotation then
      return false
    end
    local has_more = take_turn(ctx, batch, rotation, project, share)
    if not has_more and rotation.projects == 1 and #batch.rotations == 1 then
      return false
    end
    if not has_budget(batch) then
      batch.cursor = int(rotation.after - 1) -- the next call starts with this turn, which may have been cut short
      return true
    end
  until batch.spec.count == 0
  return true
end

-- Claims jobs for a claim spec (see claim_spec.lua), skipping the positions up to `cursor`. Returns the batch:
--   claims     per job: `<job ID> <fence> <attempts> <lease_until> <project>`, then `<max_attempts> <expiries> <trace>`
--              if it has any of them or a group, then `<group_limit> <group>` if it has a group; names are
--              percent-encoded
--   contents   per job: its kind and its payload
--   more       whether other jobs may be claimable; if the batch is empty, the client must call again with `cursor`
--   met_limit  whether a kind's limit had no slot for the caller
-- If it met corrupt jobs in the caller's queues, `quarantined` has their IDs, separated by spaces.
-- If it deferred suspects, `suspects_due_ms` is the time until the last of them is due.
function Claims.take(ctx, spec, cursor)
  Cascade.advance(ctx)
  local batch = {
    claims = { nil },
    contents = { nil, nil }, -- sized for one job
    spec = spec,
    more = false,
    cursor = cursor,
    bytes = 0,
    steps = MAX_STEPS,
    served = 0,
    lease_until = 0,
    lease_until_text = '',
    size = spec.count,
    is_any_kind = spec.kinds[1] == '',
    rotations = false,
  }
  if ctx.controls and Controls.caller_is_paused(ctx) then
    return batch
  end
  ctx.spec = spec -- see groups.lua
  batch.rotations = Rotations.open(ctx, batch)
  batch.more = take_turns(ctx, batch)
  ctx.spec = nil
  if batch.suspects then
    batch.suspects_due_ms = Suspects.defer(ctx, batch)
  end
  -- A promotion can give work to a project that was skipped, so the next call starts from the front.
  if not batch.more and (Timers.pending(ctx) or cursor and ctx.promoted) then
    batch.more = true
    batch.cursor = nil
  end
  return batch
end

return Claims
