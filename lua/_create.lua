-- A job is made: whether the caller may, and the writing. Its place in the index is the script's to give, to one or many.
local function lane_of(lane_id)
  return lane_id == '' and { false } or redis.call('HMGET', key_lane(lane_id), 'project', 'seq')
end

-- Tell why the caller cannot make the job, if so; `lane` is the one it names.
local function refusal_to_create(lane, lane_id, project, conductor, explicit)
  if not conductor then return 'DENIED' end
  if lane_id ~= '' then
    if not lane[2] then return 'LANE_NOT_FOUND' end
    if project ~= '' and project ~= lane[1] then return 'PROJECT_MISMATCH' end
  end
  if not explicit then return 'DENIED' end
end

-- Name the operator's limit that one more job would pass, if any: a project's own stands before the profile's.
local function limit_passed(backlog, payload)
  if not profile.quotas then return end
  local of_all = redis.call('HMGET', key_profile(), 'payload_max', 'max_jobs', 'max_bytes')
  local own = redis.call('HMGET', key_project(backlog.project), 'max_jobs', 'max_bytes')
  local max_jobs, max_bytes = tonumber(own[1] or of_all[2]), tonumber(own[2] or of_all[3])
  if #payload > (tonumber(of_all[1]) or math.huge) then return 'payload' end
  if backlog.jobs + 1 > (max_jobs or math.huge) then return 'jobs' end
  if backlog.bytes + #payload > (max_bytes or math.huge) then return 'bytes' end
end

-- Write a job, claimable after a delay in milliseconds; give its number.
local function write_job(job_id, kind, payload, project, lane_id, digest, delay)
  local event = record(next_event(), 'job.created', job_id, { project = project, to = 'queued', digest = digest })
  local job = { 'kind', kind, 'project', project, 'state', 'queued', 'attempts', '0',
    'created_at', at_now, 'changed_at', at_now, 'seq', event, 'last_event', event }
  local function also(field, value)
    job[#job + 1] = field
    job[#job + 1] = value
  end
  if lane_id ~= '' then also('lane_id', lane_id) end
  if payload ~= '' then also('bytes', whole(#payload)) end
  if delay > 0 then also('due_at', whole(now + delay)) end
  redis.call('HSET', key_job(job_id), unpack(job))
  if payload ~= '' then redis.call('SET', key_payload(job_id), payload) end
  if lane_id ~= '' then redis.call('ZADD', key_jobs_of(lane_id), event, job_id) end
  return event
end
