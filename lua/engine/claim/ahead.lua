-- Claiming ahead (prefetching): a worker whose jobs are short claims extra jobs, which wait in the worker for a slot. A
-- claim first fills the free slots. It then takes extra jobs in the same order, up to each kind's `ahead` count in the
-- claim spec.
--
-- The claim stops at the first job that must not wait in a worker. For the queue `j1 j2 retry j3`, it takes j1 and j2.
-- Once those two have started, the retry gets the next free slot. If the claim skipped the retry and took j3, the extra
-- jobs would fill every slot that becomes free, and the retry would starve.
--
-- A job must not wait in a worker if:
--   * It was claimed before, or has only one attempt. A worker's crash costs each waiting job an attempt.
--   * It is in a group, or its kind has a limit. While waiting, it would hold a slot that another worker could use.
--   * It has `ttl_seconds`. The deadline is checked at the claim, so a job that then waits could start too late.
--   * Its kind has no `ahead` count left, because the kind is slow or enough of its jobs are already waiting. If no
--     kinds compete for shared slots, the claim skips this kind instead of stopping (see `build_spec`).
local ClaimSpec = require('engine.scheduling.claim_spec')
local Controls = require('engine.scheduling.controls')
local RateLimits = require('engine.scheduling.rate_limits')

local Ahead = {}

-- Whether a kind has slots of its own left, but the worker or its thread pool has none.
local function lacks_shared_slot(spec, n)
  return spec.free[n] > 0 and ClaimSpec.free(spec, n) <= 0
end

-- Whether some kind may be claimed ahead, and is held back only because the worker or its thread pool is full. Its
-- extra jobs would then compete with other kinds for each slot that becomes free.
local function competes_for_slots(spec)
  for n, jobs in ipairs(spec.ahead) do
    if jobs > 0 and lacks_shared_slot(spec, n) then
      return true
    end
  end
  return false
end

-- Returns the claim spec for the extra jobs to claim after the free slots are filled, or nil if none are wanted.
--
-- The result has two counts per kind. If `free` is 0, the claim skips that kind and goes on with the others. If only
-- `may_wait` is 0, the whole claim stops when that kind is next. Normally, both start at the kind's `ahead` count. But
-- if kinds compete for shared slots, `free` is infinite, because the other kinds would overtake a skipped kind.
function Ahead.build_spec(spec, claimed)
  local is_contested = competes_for_slots(spec)
  local free = {}
  local wanted = 0
  for n, jobs in ipairs(spec.ahead) do
    if ClaimSpec.free(spec, n) > 0 then
      free[n] = 0 -- a slot was left over, so the kind has no claimable job
    else
      local stays_open = is_contested or lacks_shared_slot(spec, n)
      free[n] = stays_open and math.huge or jobs
      wanted = wanted + jobs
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
    max_attempts = spec.max_attempts,
    projects = spec.projects,
    free = free,
    may_wait = spec.ahead,
  }
end

-- Limits a project's turn while claiming ahead: 1 job in its first turn, then 2, 4 and so on, up to `share`. Starting
-- small keeps the claim fair if it stops early. Otherwise project A could take a full share of 50 jobs, and the claim
-- could then stop at project B's first job, because that job cannot be claimed ahead.
function Ahead.limit_share(rotation, project, share)
  rotation.next_shares = rotation.next_shares or {}
  local limit = rotation.next_shares[project] or 1
  rotation.next_shares[project] = 2 * limit
  return math.min(share, limit)
end

-- Returns how many more jobs of the claim spec's n-th kind may be claimed ahead, to wait in the worker for a slot.
function Ahead.room(ctx, spec, n)
  if ctx.controls and (Controls.is_limited(ctx, spec.kinds[n]) or RateLimits.per_customer(ctx, spec.kinds[n])) then
    return 0
  end
  return spec.may_wait[n]
end

-- Whether these fields allow a job to be claimed ahead: it was never claimed (so it has no fence), has no deadline, and
-- is allowed more than one attempt.
function Ahead.admits_job(fence, attempt_limit, start_by)
  return not fence and not start_by and attempt_limit > 1
end

-- Ends the claim, by setting the call's remaining work budget to 0. Called when the next job must not be claimed ahead.
function Ahead.stop(chunk)
  chunk.steps = 0
end

return Ahead
