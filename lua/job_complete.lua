#!lua flags=allow-oom
-- End a claimed job as completed or failed.
-- Request: job_id, outcome, result_ref; of the library also a reason
-- Reply:   outcome, 'idempotent' when it already stood so
-- Refuses: UNAUTHENTICATED, REQUEST_ID_REUSED, JOB_NOT_FOUND, JOB_ALREADY_TERMINAL, JOB_NOT_CLAIMED, LEASE_EXPIRED
-- Touches: token, principal, replay, job, backlog, ready, kinds, projects, projects_of, exhausted, running, limits,
--          waiting, waiter, wake, watched, profile, history
-- Cost:    O(log N) in the jobs of the same project and kind
-- Again:   the same outcome by the owner or a conductor is 'idempotent', whatever the lease; nothing written
-- Pieces:  clock, call, profile, unpaused, token, caller, replay, event, count, ended, ready, waiter, wake, running, job,
--          ending
local job_id, outcome, result_ref, reason = ARGV[7], ARGV[8], ARGV[9], ARGV[10] or ''

-- check
local job = read_job(job_id)
local live, conductor, covered = caller(job.project)
if not live then return refuse('UNAUTHENTICATED') end
local _, reused = recall()
if reused then return reused end
local answer = answer_to_end(job, outcome, fence, conductor, covered)
if answer == 'idempotent' then return { outcome, answer } end
if answer then return refuse(answer) end
local backlog = read_backlog(job.project)

-- write
write_end(job_id, job, outcome, result_ref, reason)
count_backlog(backlog, -1, job.bytes)
restand(job_id, job, nil)
stop_running(job_id, job)
wake_for_room(job.kind)
return { outcome }
