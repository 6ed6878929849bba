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
--   one with `ttl_seconds`                                 the claim checks its deadline, so it could start too late
--   one of a kind for which the worker allows no more      its runs are long, or enough of its jobs are waiting
local ClaimSpec = require('engine.scheduling.claim_spec')
local Controls = require('engine.scheduling.controls')

local Ahead = {}

-- Whether a kind has slots of its own left, but the worker or its thread pool has none.
local function lacks_shared_slot(spec, n)
  return spec.free[n] > 0 and ClaimSpec.free(spec, n) <= 0
end

-- Whether a waiting job could take a slot that a job of another kind frees.
local function competes_for_slots(spec)
  for n, jobs in ipairs(spec.ahead) do
    if jobs > 0 and lacks_shared_slot(spec, n) then
      return true
    end
  end
  return false
end

-- Returns the claim spec for the jobs ahead, once the free slots have been filled. Returns nil if there can be none.
--
-- The claim skips a kind whose `free` is used up. That is safe if the kinds do not compete for slots, as with 8 reports
-- and 8 emails in 16 threads. A kind that does compete gets an infinite `free`, so that the claim stops at its next job
-- instead of letting other kinds overtake it.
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
    projects = spec.projects,
    free = free,
    may_wait = spec.ahead,
  }
end

-- Returns how many jobs a project may take in its turn: 1 in its first, then 2, 4 and so on, up to `share`.
-- Suppose that project B's next job may not wait. With a full share at once, project A would get 50 jobs before the
-- claim stops at that job, and B would get only the next free slot.
function Ahead.limit_share(rotation, project, share)
  rotation.next_shares = rotation.next_shares or {}
  local limit = rotation.next_shares[project] or 1
  rotation.next_shares[project] = 2 * limit
  return math.min(share, limit)
end

-- Returns how many more jobs of the n-th kind of a claim spec may wait.
function Ahead.room(ctx, spec, n)
  if Controls.is_limited(ctx, spec.kinds[n]) then
    return 0
  end
  return spec.may_wait[n]
end

-- Whether a job with these fields may wait. Only a job that has been claimed has a fence.
function Ahead.admits_job(fence, attempt_limit, start_by)
  return not fence and not start_by and attempt_limit > 1
end

-- Ends the claim at a job that may not wait, by using up the call's budget of work.
function Ahead.stop(batch)
  batch.steps = 0
end

return Ahead
