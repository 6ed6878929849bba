-- Chooses which kind of job a project gets in its turn.
--
-- Each turn comes from one kind's rotation, but the project's highest priority goes first. In a turn for `email`, an
-- alert of priority 100 goes before emails of priority 0. Among equal priorities, the turn's own kind goes first, so
-- that 10,000 emails do not hold up a report. A claim that accepts any kind breaks ties by taking the oldest job.
--
-- `oldest` and `most_urgent` return the kind and its index in the claim spec, or nil if the project has nothing that
-- the caller can take. If other kinds have jobs too, they may also return a maximum score. The claim takes the chosen
-- kind's jobs up to that score, and then chooses again.
local ClaimSpec = require('engine.scheduling.claim_spec')
local Codec = require('lib.codec')
local Controls = require('engine.scheduling.controls')
local Limits = require('limits')
local Queues = require('engine.store.queues')
local Reservations = require('engine.scheduling.reservations')

local call = redis.call
local int = Codec.int
local PRIORITY_STEP = Queues.PRIORITY_STEP
-- The most kinds that can be limited: Limits.limited_kinds with a concurrency limit, and as many with a rate limit.
local MAX_LIMITED = 2 * Limits.limited_kinds
-- With this many kinds, `compare_front` costs much less than comparing them all.
local MANY_KINDS = 16
local KindChoice = {}

-- Returns how many jobs of `kind` the project may take in this turn, given the kind's concurrency and rate limits.
local function allowance(ctx, rotation, project, kind)
  if not Controls.is_limited(ctx, kind) then
    return math.huge
  end
  if kind == rotation.kind then
    return Reservations.allowance(ctx, Queues.get(ctx, project, kind))
  end
  -- This turn came from another rotation, so the project may not be next in line for `kind`. Leave one free slot for
  -- each project ahead of it in the rotation of `kind`, even for projects without a worker. For example, with 3 free
  -- slots, the third project in line may take 1 job.
  local ahead = call('ZRANK', ctx.prefix .. 'rotation:' .. kind, project) or 0
  return Controls.capacity(ctx, kind) - ahead
end
KindChoice.allowance = allowance

-- Whether the claim has found only jobs of a cancelled batch in a queue (see passing.lua).
local function is_passed(ctx, project, kind)
  return ctx.batches_due == 0 and Queues.get(ctx, project, kind).is_passed
end

-- Chooses the kind for a claim that accepts any kind: the one whose next job has the lowest score. If the next email
-- scores 10 and the next report 25, the claim takes the emails that score up to 25.
function KindChoice.oldest(ctx, rotation, project)
  local last_rank = '1'
  if Controls.has_limits(ctx) or ctx.batches_due == 0 then
    -- Read enough kinds to find two that can be claimed, even if every limited kind comes first and is at its limit.
    last_rank = int(MAX_LIMITED + 1)
  end
  local kinds = call('ZRANGE', ctx.prefix .. 'kinds:' .. project, '0', last_rank, 'WITHSCORES')
  local first
  for n = 1, #kinds, 2 do
    if allowance(ctx, rotation, project, kinds[n]) > 0 and not is_passed(ctx, project, kinds[n]) then
      if first then
        return first, 1, kinds[n + 1]
      end
      first = kinds[n]
    end
  end
  if not first and kinds[1] and rotation.kind == '' and ctx.batches_due ~= 0 then
    -- Limits leave no slot for any of this project's jobs. Park the project, so that later claims skip it when they
    -- read the rotation that covers all kinds. Claims still reach it through each limited kind's own rotation.
    Queues.park(ctx, project)
  end
  return first, 1
end

-- Compares the project's queues for the kinds of `rivals`, which are rotations. Returns the one to take jobs from, the
-- level of its next job (the negated priority), and whether more than one of those queues has jobs.
local function compare(ctx, chunk, rotation, project, rivals)
  local kinds = {}
  for n, other in ipairs(rivals) do
    kinds[n] = other.kind
  end
  local best
  local best_level = math.huge
  local competitors = 0
  for n, bound in ipairs(call('ZMSCORE', ctx.prefix .. 'kinds:' .. project, unpack(kinds))) do
    if bound and not is_passed(ctx, project, kinds[n]) then
      local other = rivals[n]
      local level = math.floor(bound / PRIORITY_STEP)
      local is_better = level < best_level or level == best_level and other == rotation
      local has_room = is_better and ClaimSpec.free(chunk.spec, other.n) > 0
      if has_room and allowance(ctx, rotation, project, other.kind) > 0 then
        best = other
        best_level = level
      end
      competitors = competitors + 1
    end
  end
  return best, best_level, competitors > 1
end

-- Returns what `compare` would for all of the claim's kinds, or nil if a few of them do not settle it. It compares the
-- turn's own kind with the project's first two. No other kind has a higher priority than the second of those. It adds
-- the claim's first two kinds, to find a competitor even if other workers' kinds are in front.
local function compare_front(ctx, chunk, rotation, project)
  local first, _, second, bound = unpack(call('ZRANGE', ctx.prefix .. 'kinds:' .. project, '0', '1', 'WITHSCORES'))
  local rivals = {}
  for n = 1, #chunk.rotations do
    local other = chunk.rotations[n]
    if other == rotation or other.kind == first or other.kind == second or n <= 2 then
      rivals[#rivals + 1] = other
    end
  end
  local best, level, has_competitor = compare(ctx, chunk, rotation, project, rivals)
  local other_level = second and math.floor(bound / PRIORITY_STEP)
  if not second or has_competitor and (level < other_level or level == other_level and best == rotation) then
    return best, level, has_competitor
  end
  chunk.compares_all_kinds = true
end

-- Whether to try `compare_front`. After one miss, more are likely. And while the turn's kind has a limit or a batch is
-- being cancelled, comparing has side effects: it may reserve a slot, and adds to `ctx.queues`.
local function may_compare_front(ctx, chunk, rotation)
  return not (chunk.compares_all_kinds or ctx.batches_due == 0 or Controls.is_limited(ctx, rotation.kind))
end

-- Chooses the kind whose next job has the highest priority, for a claim that names its kinds. If other kinds have jobs
-- too, the claim takes only the chosen kind's jobs of that priority, and then chooses again.
function KindChoice.most_urgent(ctx, chunk, rotation, project)
  if not chunk.rotations[2] then
    return not is_passed(ctx, project, rotation.kind) and rotation.kind, rotation.n
  end
  local best, level, has_competitor
  if chunk.rotations[MANY_KINDS] and may_compare_front(ctx, chunk, rotation) then
    best, level, has_competitor = compare_front(ctx, chunk, rotation, project)
  end
  if not best then
    best, level, has_competitor = compare(ctx, chunk, rotation, project, chunk.rotations)
  end
  if not best then
    return nil
  end
  return best.kind, best.n, has_competitor and int((level + 1) * PRIORITY_STEP - 1) or nil
end

return KindChoice
