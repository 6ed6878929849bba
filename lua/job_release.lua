#!lua flags=allow-oom
-- Give a claimed job back to the queue.
-- Request: job_id; of the library also milliseconds of delay, reason
-- Reply:   'queued', 'replay' when it answers a repeat
-- Refuses: UNAUTHENTICATED, REQUEST_ID_REUSED, JOB_NOT_FOUND, JOB_NOT_CLAIMED, LEASE_EXPIRED
-- Touches: token, principal, replay, job, ready, kinds, projects, projects_of, exhausted, running, limits, waiting,
--          waiter, wake, watched, profile, history
-- Cost:    O(log N) in the jobs of the same project and kind
-- Again:   under the same request id the first answer, nothing written; else JOB_NOT_CLAIMED
-- Pieces:  clock, call, profile, unpaused, token, caller, replay, event, ready, waiter, wake, running, job, release,
--          give_back
local job_id, delay, reason = ARGV[7], tonumber(ARGV[8]) or 0, ARGV[9]

-- check
local job = read_job(job_id)
local live, conductor, covered = caller(job.project)
if not live then return refuse('UNAUTHENTICATED') end
local answer, reused = recall()
if reused then return reused end
if answer then return { 'queued', 'replay' } end
local code = refusal_to_release(job, fence, conductor, covered)
if code then return refuse(code) end

-- write
give_back(job_id, job, delay, reason)
offer(job, delay)
remember('')
return { 'queued' }
