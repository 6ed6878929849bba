-- Chooses the jobs of one claim. rotations.lua says whose turn it is, this module decides what the project spends its
-- turn on, and leases.lua takes the jobs. docs/explanation/engine.md follows an example through all three.
--
-- A project spends its turn on its highest priority: in its turn for `email`, an alert of priority 100 goes before its
-- emails of priority 0. Among equal priorities, the kind whose turn it is goes first, so that 10,000 emails do not
-- hold up a report. A claim of any kind takes the oldest job among equal priorities instead.
--
-- The fields of `batch`, the state and the result of a claim, under the module that owns them:
--
-- claims.lua
--   spec, size            the claim spec, whose counts fall as jobs are taken, and its count at the start
--   is_any_kind           whether the claim names no kind
--   is_ahead              whether the free slots are filled, and further jobs wait in the worker; see ahead.lua
--   steps                 how much more work the call may do; rotations.lua and leases.lua subtract theirs
--   lease_until, lease_until_text   when the leases of the current turn end
--   more                  whether other jobs may be claimable. If so and the batch is empty, the client calls again
--   cursor                the position after which that call continues, or falsy to start from the front
--   met_limit             whether a kind's limit had no slot for the caller; rotations.lua sets it too
--   suspects_due_ms       the time until the last suspect that the claim has deferred is due
-- rotations.lua
--   rotations             the rotations that may still have a turn to give
-- leases.lua
--   claims                per job: `<job ID> <fence> <attempts> <lease_until> <project>`. A job with any option adds
--                         `<max_attempts> <refunded> <expiries> <trace>`, and then one in a group
--                         `<group_limit> <group>`. Names are percent-encoded
--   contents              per job: its kind and its payload
--   bytes                 the size of the payloads
--   served                how many jobs have left their queues: those claimed, and overdue ones and deferred suspects
--   overdue               the IDs of the jobs to fail, because their `ttl_seconds` have ended
--   quarantined           the IDs of the corrupt jobs that the claim has met, separated by spaces
-- suspects.lua
--   suspects              the IDs of the suspects to defer
local Ahead = require('engine.claim.ahead')
local Cascade = require('engine.lifecycle.cascade')
local ClaimSpec = require('engine.scheduling.claim_spec')
local Codec = require('lib.codec')
local Controls = require('engine.scheduling.controls')
local Leases = require('engine.claim.leases')
local Limits = require('limits')
local Queues = require('engine.store.queues')
local Reservations = require('engine.scheduling.reservations')
local Rotations = require('engine.claim.rotations')
local Subscriptions = require('engine.scheduling.subscriptions')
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
  -- Outside the kind's own turn, leave a slot for every project ahead in its rotation, with or without a worker. With 3
  -- free slots, the third project in line may take 1.
  local ahead = call('ZRANK', ctx.prefix .. 'rotation:' .. kind, project) or 0
  return Controls.capacity(ctx, kind) - ahead
end

-- The next two functions choose the kind to spend a turn on. They return that kind and its index in the claim spec, or
-- nil if the project has nothing that the caller can take. If other kinds compete, a third result is the highest score
-- to take before choosing again.

-- For a claim of any kind. If the next email scores 10 and the next report 25, take the emails that score up to 25.
local function oldest_kind(ctx, rotation, project)
  local last_rank = '1'
  if Controls.has_limits(ctx) then
    last_rank = int(MAX_LIMITED + 1) -- every limited kind may be full, and two others have to be found
  end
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
    Queues.park(ctx, project) -- all its kinds have limits
  end
  return first, 1
end

-- For a claim that names its kinds. If the best kind's next job has priority 5, take its jobs down to priority 5.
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
      local has_room = is_better and ClaimSpec.free(batch.spec, other.n) > 0
      if has_room and allowance(ctx, rotation, project, other.kind) > 0 then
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

-- Leaves a project's turn at a limit to an idle worker, if there is one. Otherwise a project with a backlog of urgent
-- emails would spend every turn for `render` on those, while its render worker has nothing to do.
local function pass_to_idle_worker(ctx, rotation, project, share)
  if not Controls.is_limited(ctx, rotation.kind) then
    return false
  end
  local queue = Queues.get(ctx, project, rotation.kind)
  if not Subscriptions.has_idle_worker(ctx, queue) then
    return false
  end
  queue.wakeups = math.max(queue.wakeups, share)
  return true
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
  local is_other_kind = kind ~= rotation.kind
  if is_other_kind and pass_to_idle_worker(ctx, rotation, project, share) then
    return false
  end
  local count = math.min(share, ClaimSpec.free(batch.spec, n), allowance(ctx, rotation, project, kind))
  if count <= 0 then
    return false
  end
  if batch.is_ahead then
    count = math.min(count, Ahead.room(ctx, batch.spec, n))
    if count == 0 then
      Ahead.stop(batch)
      return false
    end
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

  -- The project moves back in the rotation whose turn it was, unless it has left that because its queue is empty.
  if is_other_kind or not is_empty then
    Rotations.move_to_back(ctx, rotation.kind, project)
  end
  -- The project has used a slot of another kind's limit, so that kind's next slot goes to another project.
  if is_other_kind and Controls.is_limited(ctx, kind) then
    Rotations.move_out_of_turn(ctx, batch, kind, project)
  end
  return not is_empty
end

-- Leases up to `share` jobs of a project. Returns whether the project may have more to offer.
local function take_turn(ctx, batch, rotation, project, share)
  batch.steps = batch.steps - 1
  if ctx.controls and allowance(ctx, rotation, project, rotation.kind) <= 0 then
    rotation.is_closed = true -- the free slots are kept for projects ahead, so none behind can have one either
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
  if listed and #listed == 1 and #batch.rotations == 1 then -- one project and one kind: every turn is theirs
    if ctx.controls and Controls.is_paused(ctx, 'project', listed[1]) then
      return false
    end
    return take_turn(ctx, batch, batch.rotations[1], listed[1], batch.size)
  end
  repeat
    local rotation, project, share = Rotations.next_turn(ctx, batch)
    if not rotation then
      return false
    end
    if batch.is_ahead then
      share = Ahead.limit_share(rotation, project, share)
    end
    local has_more = take_turn(ctx, batch, rotation, project, share)
    if not has_more and rotation.projects == 1 and #batch.rotations == 1 then
      return false -- that was the only entry left
    end
    if not has_budget(batch) then
      batch.cursor = int(rotation.after - 1) -- the next call starts with this turn, which may have been cut short
      return true
    end
  until batch.spec.count == 0
  return true
end

-- Claims the jobs that will wait in the worker for a slot (see ahead.lua). It leaves `batch.more` unchanged, because
-- that says whether another claim could fill a free slot.
local function take_ahead(ctx, batch)
  local spec = Ahead.build_spec(batch.spec, #batch.claims)
  if not spec then
    return
  end
  batch.is_ahead = true
  batch.spec = spec
  batch.size = spec.count
  batch.rotations = Rotations.open(ctx, batch)
  take_turns(ctx, batch)
end

-- Claims jobs for a claim spec, skipping the turns at positions up to `cursor`. Returns the batch.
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
  if spec.count > 0 then
    ctx.spec = spec -- see groups.lua
    batch.rotations = Rotations.open(ctx, batch)
    batch.more = take_turns(ctx, batch)
    ctx.spec = nil
  end
  if batch.suspects then
    batch.suspects_due_ms = Suspects.defer(ctx, batch)
  end
  if spec.ahead and has_budget(batch) then
    take_ahead(ctx, batch)
  end
  -- An empty claim must mean that nothing is claimable. That is not known yet if timers are left to promote, or if a
  -- promotion may have given work to a project before the cursor. The next call then starts from the front.
  local is_incomplete = Timers.pending(ctx) or cursor and ctx.promoted
  if is_incomplete and not batch.more then
    batch.more = true
    batch.cursor = nil
  end
  return batch
end

return Claims
