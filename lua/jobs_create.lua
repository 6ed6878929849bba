#!lua
-- Create many durable jobs in queued state, each as job_create would by itself.
-- Request: for each job job_id, kind, payload, project, lane_id ('' where not given), digest of the immutable facts,
--          milliseconds of delay, digest of the call; at most 25 jobs
-- Reply:   for each job '', its job_id where it was there, or its refusal: a code and what about
-- Refuses: UNAUTHENTICATED, REQUEST_ID_REUSED
-- Touches: token, principal, replay, lane, profile, project, backlog, history, job, payload, jobs_of, ready, kinds,
--          projects, projects_of, waiting, waiter, wake, watched
-- Cost:    O(J log N): J the jobs, N those of the same project and kind, and those of the lane
-- Again:   each job that is there is found, however late; the others are tried
-- Pieces:  clock, call, profile, unpaused, token, caller, event, count, create, ready, gather, waiter, wake
local SIZE = 8 -- arguments of a job
local moves = (#ARGV - 6) / SIZE

-- check
if not caller('') then return refuse('UNAUTHENTICATED') end
local reused = recall_each(moves)
if reused then return reused end
for n = 1, moves do
  as_move(n, moves)
  local answer = known[request_id]
  -- Its caller, without an answer, has asked for this job again by itself: this is a copy that the network held back.
  if answer and answer ~= ARGV[7 + (n - 1) * SIZE] then return refuse('REQUEST_ID_REUSED') end
end

-- write
local callers, backlogs = {}, {}

local function create(job_id, kind, payload, named, lane_id, digest, delay, its_call)
  if known[request_id] then return job_id end
  if redis.call('EXISTS', key_job(job_id)) == 1 then
    remember_move(its_call, job_id)
    return job_id
  end
  local lane, project = lane_of(lane_id), named
  if lane[1] and named == '' then project = lane[1] end
  if not callers[project] then callers[project] = { caller(project) } end
  local _, conductor, _, explicit = unpack(callers[project], 1, 4)
  local code = refusal_to_create(lane, lane_id, named, conductor, explicit)
  if code then return code .. ' refused' end
  local backlog = backlogs[project] or read_backlog(project)
  local limit = limit_passed(backlog, payload)
  if limit then return 'QUOTA_EXCEEDED ' .. limit end
  delay = tonumber(delay) or 0
  local event = write_job(job_id, kind, payload, project, lane_id, digest, delay)
  backlog.jobs, backlog.bytes = backlog.jobs + 1, backlog.bytes + #payload
  backlogs[project] = backlog
  let_stand(entry(event, job_id), project, kind, now + delay)
  remember_move(its_call, job_id)
  return ''
end

local answers = make_each(create, 7, SIZE, moves)
safely(end_run)
keep_answers()
for _, backlog in pairs(backlogs) do safely(count_backlog, backlog, 0, 0) end
for _, pair in ipairs(gathered()) do
  local soon = safely(place_all, pair) or 0
  while soon > 0 and safely(wake, pair.project, pair.kind) do soon = soon - 1 end
end
return call_failed or answers
