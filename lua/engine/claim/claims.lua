-- Chooses the jobs of one claim. Projects take turns: rotations.lua picks the next project, kind_choice.lua picks which
-- kind of job to take from it, and leases.lua takes the jobs. lua/ENGINE.md follows an example.
--
-- The fields of `chunk`, the state and the result of a claim, under the module that owns them:
--
-- claims.lua
--   spec, size            the claim spec, whose counts fall as jobs are taken, and its count at the start
--   is_any_kind           whether the claim names no kind
--   is_ahead              whether the claim is now taking extra jobs, to wait in the worker for a slot; see ahead.lua
--   steps                 the call's remaining work budget; rotations.lua and leases.lua also subtract from it
--   lease_until, lease_until_text   when the leases of the current turn end
--   max_attempts          the `max_attempts` that the worker declares for the kind of the current turn, if any
--   more                  whether other jobs may be claimable. If so and the chunk is empty, the client calls again
--   cursor                the position after which that call continues, or falsy to start from the front
--   met_limit             whether a kind's limit had no slot for the caller; rotations.lua sets it too
--   suspects_due_ms       the longest delay that the claim has given to a suspect, which is a job that may be crashing
--                         its workers (see suspects.lua)
-- rotations.lua
--   rotations             the rotations that may still have a turn to give
-- kind_choice.lua
--   compares_all_kinds    whether the claim has given up on choosing from a project's first kinds
-- leases.lua
--   claims                per job: `<job ID> <fence> <attempts> <lease_until> <project>`, which may be followed by
--                         the fields of `encode_options`. Names are percent-encoded
--   contents              per job: its kind and its payload
--   bytes                 the size of the payloads
--   served                how many jobs were claimed, found overdue, or deferred as suspects
--   overdue               the IDs of the jobs to fail, because their `ttl_seconds` have ended
--   quarantined           the IDs of the corrupt jobs that the claim has met, separated by spaces
-- suspects.lua
--   suspects              the IDs of the suspects to defer
local Ahead = require('engine.claim.ahead')
local BatchUpkeep = require('engine.lifecycle.batch_upkeep')
local Cascade = require('engine.lifecycle.cascade')
local ClaimSpec = require('engine.scheduling.claim_spec')
local Codec = require('lib.codec')
local Controls = require('engine.scheduling.controls')
local KindChoice = require('engine.claim.kind_choice')
local Leases = require('engine.claim.leases')
local Limits = require('limits')
local Queues = require('engine.store.queues')
local Rotations = require('engine.claim.rotations')
local Subscriptions = require('engine.scheduling.subscriptions')
local Suspects = require('engine.claim.suspects')
local Timers = require('engine.lifecycle.timers')

local allowance = KindChoice.allowance
local int = Codec.int
-- The work budget of one call. Each job, queue or project that the claim visits costs about one step.
local MAX_STEPS = 3 * Limits.chunk_jobs
local Claims = {}

local function has_budget(chunk)
  return chunk.steps > 0 and not Leases.is_full(chunk)
end

-- Called when the claim is about to use a turn for one kind, say `render`, to take jobs of another, say `email`. If
-- `render` has a limit and an idle worker could take the project's render jobs, this requests a wake-up and returns
-- true. The claim then skips the turn, and leaves it to that worker. Without this, a backlog of urgent emails could use
-- up all of the project's `render` turns while its render worker sits idle.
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
local function serve_kind(ctx, chunk, rotation, project, share)
  local kind, n, max_score
  if chunk.is_any_kind then
    kind, n, max_score = KindChoice.oldest(ctx, rotation, project)
  else
    kind, n, max_score = KindChoice.most_urgent(ctx, chunk, rotation, project)
  end
  if not kind then
    return false
  end
  local is_other_kind = kind ~= rotation.kind
  if is_other_kind and pass_to_idle_worker(ctx, rotation, project, share) then
    return false
  end
  local count = math.min(share, ClaimSpec.free(chunk.spec, n), allowance(ctx, rotation, project, kind))
  if count <= 0 then
    return false
  end
  if chunk.is_ahead then
    count = math.min(count, Ahead.room(ctx, chunk.spec, n))
    if count == 0 then
      Ahead.stop(chunk)
      return false
    end
  end

  local size_before = #chunk.claims
  local served_before = chunk.served
  chunk.lease_until = ctx.now + chunk.spec.lease_seconds[n] * 1000
  chunk.lease_until_text = int(chunk.lease_until)
  chunk.max_attempts = chunk.spec.max_attempts and chunk.spec.max_attempts[kind]
  local is_empty = Leases.take(ctx, chunk, Queues.get(ctx, project, kind), count, max_score)
  ClaimSpec.fill(chunk.spec, n, #chunk.claims - size_before)
  if chunk.served == served_before then
    return not is_empty
  end

  -- Move the project to the back of the rotation that gave it this turn. If the turn has emptied that kind's queue, the
  -- project has already left the rotation.
  if is_other_kind or not is_empty then
    Rotations.move_to_back(ctx, rotation.kind, project)
  end
  -- The project has used a slot of another kind's limit. Move it to the back of that kind's rotation too, so that other
  -- projects come first for the next slot.
  if is_other_kind and Controls.is_limited(ctx, kind) then
    Rotations.move_out_of_turn(ctx, chunk, kind, project)
  end
  return not is_empty
end

-- Leases up to `share` jobs of a project. Returns whether the project may have more to offer.
local function take_turn(ctx, chunk, rotation, project, share)
  chunk.steps = chunk.steps - 1
  if ctx.controls and allowance(ctx, rotation, project, rotation.kind) <= 0 then
    -- Stop using this rotation. Any free slots under the kind's limit are kept for projects ahead of this one, so no
    -- project behind it can get one either.
    rotation.is_closed = true
    chunk.met_limit = true
    return false
  end
  local goal = chunk.served + share
  repeat
    if not serve_kind(ctx, chunk, rotation, project, goal - chunk.served) then
      return false
    end
    chunk.steps = chunk.steps - 1
  until chunk.served >= goal or not has_budget(chunk)
  return true
end

-- Gives projects their turns until the chunk is full, no turn is left, or the call's work budget is used up. Returns
-- whether other jobs may be claimable.
local function take_turns(ctx, chunk)
  local listed = Rotations.listed_projects(ctx, chunk.spec)
  -- With one project and one rotation, there is nothing to share, so fill the chunk in a single turn.
  if listed and #listed == 1 and #chunk.rotations == 1 then
    if ctx.controls and Controls.is_paused(ctx, 'project', listed[1]) then
      return false
    end
    return take_turn(ctx, chunk, chunk.rotations[1], listed[1], chunk.size)
  end
  repeat
    local rotation, project, share = Rotations.next_turn(ctx, chunk)
    if not rotation then
      return false
    end
    if chunk.is_ahead then
      share = Ahead.limit_share(rotation, project, share)
    end
    local has_more = take_turn(ctx, chunk, rotation, project, share)
    if not has_more and rotation.projects == 1 and #chunk.rotations == 1 then
      -- The only project in the only rotation has nothing more to claim.
      return false
    end
    if not has_budget(chunk) then
      chunk.cursor = int(rotation.after - 1) -- the next call starts with this turn, which may have been cut short
      return true
    end
  until chunk.spec.count == 0
  return true
end

-- Claims extra jobs, which will wait in the worker for a slot (see ahead.lua). Does not update `chunk.more`, because
-- that flag is only about whether another claim could fill a free slot.
local function take_ahead(ctx, chunk)
  local spec = Ahead.build_spec(chunk.spec, #chunk.claims)
  if not spec then
    return
  end
  chunk.is_ahead = true
  chunk.spec = spec
  chunk.size = spec.count
  chunk.rotations = Rotations.open(ctx, chunk)
  take_turns(ctx, chunk)
end

-- Claims jobs for a claim spec, and returns the chunk. `cursor` continues an earlier call that used up its budget: the
-- claim skips the projects whose position (score) in a rotation is at most `cursor`.
function Claims.take(ctx, spec, cursor)
  Cascade.advance(ctx)
  if ctx.batches_due == 0 then
    BatchUpkeep.step(ctx)
  end
  local chunk = {
    claims = { nil },
    -- The nils here and above preallocate room for one job.
    contents = { nil, nil },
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
    return chunk
  end
  if spec.count > 0 then
    -- Share the claim spec with groups.lua during the turns. When a group's next job is of another kind, groups.lua may
    -- reserve a slot for that kind's workers. It skips the reservation if this claim can take the job itself.
    ctx.spec = spec
    chunk.rotations = Rotations.open(ctx, chunk)
    chunk.more = take_turns(ctx, chunk)
    ctx.spec = nil
  end
  if chunk.suspects then
    chunk.suspects_due_ms = Suspects.defer(ctx, chunk)
  end
  if spec.ahead and has_budget(chunk) then
    take_ahead(ctx, chunk)
  end
  local has_upkeep_left = ctx.batches_due <= ctx.now
    and (ctx.batches_due == 0 or BatchUpkeep.step_if_due(ctx, chunk.claims[1]))
  -- The client reads an empty chunk without `more` as "nothing is claimable". So set `more`, and drop the cursor, if we
  -- may have missed a job. That can happen in three ways: the upkeep of batches may unblock one, some due timers are
  -- still unhandled, or this call has handled timers, which may have queued jobs for a project that the cursor skipped.
  local is_incomplete = has_upkeep_left or Timers.pending(ctx) or cursor and ctx.promoted
  if is_incomplete and not chunk.more then
    chunk.more = true
    chunk.cursor = nil
  end
  return chunk
end

return Claims
