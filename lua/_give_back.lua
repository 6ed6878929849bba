-- A claimed job goes back to the queue, to be claimable after a delay in milliseconds.
local function give_back(job_id, job, delay, reason)
  local event = record(next_event(), 'job.released', job_id, { project = job.project, from = 'claimed', to = 'queued',
    attempts = whole(job.attempts), fence = job.fence, reason = reason, prev = job.last_event })
  redis.call('HSET', key_job(job_id), 'state', 'queued', 'owner', '', 'holder', '', 'lease_until', '',
    'changed_at', whole(now), 'last_event', event)
  if delay > 0 then redis.call('HSET', key_job(job_id), 'due_at', whole(now + delay)) end
  restand(job_id, job, now + delay)
  stop_running(job_id, job)
end

-- Wake somebody for a job that was given back.
local function offer(job, delay)
  if not wake_for_room(job.kind) and delay <= WAIT_LOOK then wake(job.project, job.kind) end
end
