-- Checks that claims are still live, and stores their progress. Writes no event and renews no lease.
-- Flags:     allow-oom
-- Arguments: per claim: job ID, fence, progress ('<fraction> <message>', or '' to only check)
-- Reply:     effect (such as 'written'); per claim, '' or its error
-- Errors:    INVALID_ARGUMENT for an invalid chunk size. Per claim, in the reply: INVALID_ARGUMENT, JOB_NOT_FOUND,
--            JOB_ALREADY_TERMINAL, JOB_NOT_CLAIMED, LEASE_EXPIRED
-- Cost:      O(1) per claim, for at most Limits.chunk_jobs claims
-- Retry:     runs again, and stores the same progress for the claims that are still live
local Guards = require('entry.guards')
local Limits = require('limits')
local Options = require('engine.store.options')
local Script = require('entry.script')

local ARGUMENTS_PER_CLAIM = 3

local function report(ctx, job_id, fence, progress)
  if #progress > Limits.progress then
    return 'INVALID_ARGUMENT progress'
  end
  local job, problem = Guards.read_leased_job(ctx, job_id, fence)
  if not job or progress == '' then
    return problem
  end
  -- Store the attempt's fencing token with the progress. `Views.progress` ignores progress from another attempt, so the
  -- next claim need not clear this field.
  redis.call('HSET', job.key, 'progress', job.fence .. ' ' .. progress)
end

return Script.tool(function(ctx, args, first)
  local count = (#args - first + 1) / ARGUMENTS_PER_CLAIM
  if not Options.in_range(count, 1, Limits.chunk_jobs) then
    return nil, 'INVALID_ARGUMENT batch'
  end
  local effect = 'unchanged'
  local problems = {}
  for n = first, #args, ARGUMENTS_PER_CLAIM do
    local job_id, fence, progress = unpack(args, n, n + ARGUMENTS_PER_CLAIM - 1)
    local problem = report(ctx, job_id, fence, progress)
    if not problem and progress ~= '' then
      effect = 'written'
    end
    problems[#problems + 1] = problem or ''
  end
  return { effect, unpack(problems) }
end, { bulk = true })
