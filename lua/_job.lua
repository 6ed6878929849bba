-- A number as a job keeps it; what was edited beyond counting reads as 0.
local function kept_number(text)
  local number = tonumber(text) or 0
  return number >= 0 and number < 2 ^ 53 and number or 0
end

-- One job as the moves read it. A missing job, or a key of another type in its place, has no state; its other facts
-- read as empty. A hash edited by hand may hold anything. One that is not there takes as long as one that a stranger
-- may not see: something else is read in its place.
local function read_job(job_id)
  local found = redis.pcall('HMGET', key_job(job_id), 'state', 'owner', 'project', 'kind', 'attempts', 'fence',
    'lease_until', 'seq', 'last_event', 'changed_at', 'due_at', 'bytes')
  if not found[1] then redis.call('HMGET', key_profile(), 'seq', 'head', 'schema', 'paused', 'drained', 'keep_jobs',
    'keep_events') end
  local state = found[1] or ''
  return { state = state, owner = found[2] or '', project = found[3] or '', kind = found[4] or '',
    attempts = kept_number(found[5]), attempts_told = found[5] or '', fence = found[6] or '',
    lease_until = kept_number(found[7]), seq = found[8] or '', last_event = found[9] or '',
    changed_at = found[10] or '', due_at = found[11] or '', bytes = kept_number(found[12]),
    exists = state ~= '', terminal = state == 'completed' or state == 'failed',
    open = state == 'queued' or state == 'claimed' }
end

-- Take a job out of the one index it stands in, and let it stand again from `at` on, if given.
local function restand(job_id, job, at)
  if job.attempts < MAX_ATTEMPTS then return stand(job_id, job.seq, job.project, job.kind, at) end
  if at then redis.call('ZADD', key_exhausted(), whole(at), job_id) else redis.call('ZREM', key_exhausted(), job_id) end
end
