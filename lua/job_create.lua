#!lua
-- Create one durable job in queued state.
-- Request: job_id, kind, payload, project, lane_id ('' where not given), digest of the immutable facts, milliseconds
--          of delay if any
-- Reply:   job_id, 'replay' when it answers a repeat
-- Refuses: UNAUTHENTICATED, REQUEST_ID_REUSED, DENIED, LANE_NOT_FOUND, PROJECT_MISMATCH, QUOTA_EXCEEDED
-- Touches: token, principal, replay, lane, profile, project, backlog, history, job, payload, jobs_of, ready, kinds,
--          projects, projects_of, waiting, waiter, wake, watched
-- Cost:    O(log N) in the jobs of the same project and kind, and in those of the lane
-- Again:   under the same request id the first answer; for the same job_id too, however late; nothing written
-- Pieces:  clock, call, profile, unpaused, token, caller, replay, event, count, create, ready, waiter, wake
local job_id, kind, payload, project, lane_id, digest = ARGV[7], ARGV[8], ARGV[9], ARGV[10], ARGV[11], ARGV[12]
local delay = tonumber(ARGV[13]) or 0

-- check
local lane = lane_of(lane_id)
local result_project = project
if lane[1] and project == '' then result_project = lane[1] end
local live, conductor, _, explicit = caller(result_project)
if not live then return refuse('UNAUTHENTICATED') end
local answer, reused = recall()
if reused then return reused end
if answer or redis.call('EXISTS', key_job(job_id)) == 1 then return { answer or job_id, 'replay' } end
local code = refusal_to_create(lane, lane_id, project, conductor, explicit)
if code then return refuse(code) end
local backlog = read_backlog(result_project)
local limit = limit_passed(backlog, payload)
if limit then return refuse('QUOTA_EXCEEDED', limit) end

-- write
local event = write_job(job_id, kind, payload, result_project, lane_id, digest, delay)
count_backlog(backlog, 1, #payload)
stand(job_id, event, result_project, kind, now + delay)
remember(job_id)
if delay <= WAIT_LOOK then wake(result_project, kind) end
return { job_id }
