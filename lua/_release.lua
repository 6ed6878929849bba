-- What stands against giving a claimed job back: a refusal's code, if anything.
local function refusal_to_release(job, its_fence, conductor, covered)
  if not job.exists or not covered then return 'JOB_NOT_FOUND' end
  if job.state ~= 'claimed' then return 'JOB_NOT_CLAIMED' end
  if its_fence ~= '' and its_fence ~= job.fence then return 'LEASE_EXPIRED' end
  if job.owner ~= client_id and not conductor then return 'JOB_NOT_CLAIMED' end
end
