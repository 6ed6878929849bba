#!lua flags=allow-oom
-- Give a claimed job back to the queue in an operator's name, where the claim is still the one that was seen.
-- Request: job_id, reason; the fence is required
-- Reply:   'queued', 'replay' when it answers a repeat
-- Refuses: REQUEST_ID_REUSED, JOB_NOT_FOUND, JOB_NOT_CLAIMED, LEASE_EXPIRED
-- Touches: operators, replay, job, ready, kinds, projects, projects_of, exhausted, running, limits, principal, waiting,
--          waiter, wake, watched, profile, history
-- Cost:    O(log N) in the jobs of the same project and kind
-- Again:   under the same request id the first answer, nothing written; else JOB_NOT_CLAIMED
-- Pieces:  clock, call, operator, profile, unpaused, replay, event, ready, waiter, wake, running, job, give_back
local job_id, reason = ARGV[7], ARGV[8]

-- check
local answer, reused = recall()
if reused then return reused end
if answer then return { 'queued', 'replay' } end
local job = read_job(job_id)
if not job.exists then return refuse('JOB_NOT_FOUND') end
if job.state ~= 'claimed' then return refuse('JOB_NOT_CLAIMED') end
if fence ~= job.fence then return refuse('LEASE_EXPIRED') end

-- write
give_back(job_id, job, 0, reason)
offer(job, 0)
remember('')
return { 'queued' }
