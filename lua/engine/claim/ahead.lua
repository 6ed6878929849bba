-- A worker whose jobs are short claims some *ahead*: they wait in the worker until a slot is free. A claim first fills
-- the free slots. It then goes on in the same order, for as many jobs of each kind as `ahead` in its claim spec allows.
--
-- It stops at the first job that may not wait, and never passes it. For `j1 j2 retry j3` it takes j1 and j2. The
-- worker's line then empties, and the retry gets a free slot. If j3 could pass, the line would take every slot that
-- becomes free, and the retry would starve.
--
-- These jobs may not wait:
--   one that was claimed before, or has only one attempt   a crash costs every waiting job an attempt
--   one in a group, or of a kind with a limit              it would keep a slot that another worker could use
--   one whose `ttl_seconds` are about to end               it could start too late
--   one of a kind for which the worker allows none         its runs are long, or have not been measured yet
local ClaimSpec = require('engine.scheduling.claim_spec')
local Controls = require('engine.scheduling.controls')
local Records = require('engine.store.records')

local DEADLINE_MARGIN_MS = 1000 -- a worker starts or returns a waiting job within 500 ms
local Ahead = {}

-- Returns the claim spec for the jobs ahead, once the free slots have been filled. Returns nil if there can be none.
function Ahead.build_spec(spec, claimed)
  local free = {}
  local wanted = 0
  for n, allowed in ipairs(spec.ahead) do
    if ClaimSpec.free(spec, n) > 0 then
      free[n] = 0 -- a slot was left over, so the kind has no claimable job
    elseif allowed > 0 then
      free[n] = allowed
      wanted = wanted + allowed
    else
      -- A kind that lacks only a shared slot keeps its turns, so that its next job stops the claim.
      free[n] = math.min(1, spec.free[n])
    end
  end
  local count = math.min(wanted, spec.total - claimed)
  if count == 0 then
    return nil
  end
  return {
    count = count,
    kinds = spec.kinds,
    lease_seconds = spec.lease_seconds,
    projects = spec.projects,
    free = free,
    ahead = spec.ahead,
  }
end

-- Whether jobs of the n-th kind of a claim spec may wait.
function Ahead.admits_kind(ctx, spec, n)
  return spec.ahead[n] > 0 and not Controls.is_limited(ctx, spec.kinds[n])
end

-- Whether a job with these fields may wait. Only a job that has been claimed has a fence.
function Ahead.admits_job(ctx, fence, max_attempts, start_by)
  if fence or not Records.has_attempts_left('1', max_attempts) then
    return false
  end
  return (tonumber(start_by) or math.huge) > ctx.now + DEADLINE_MARGIN_MS
end

-- Ends the claim at a job that may not wait. Its project keeps its turn, unless it has got a job in that turn.
function Ahead.stop(batch)
  batch.steps = 0
end

return Ahead
