-- A claimed job comes to an end: what stands against it, and the writing. Its places in the indexes are the script's to
-- clear, of one job or many. What stands against it is a refusal's code, or 'idempotent'.
local function answer_to_end(job, outcome, its_fence, conductor, covered)
  if not job.exists or not covered then return 'JOB_NOT_FOUND' end
  local same_fence = its_fence == '' or its_fence == job.fence
  local mine = job.owner == client_id
  if job.terminal then
    if job.state == outcome and (mine or conductor) and same_fence then return 'idempotent' end
    return 'JOB_ALREADY_TERMINAL'
  end
  if job.state ~= 'claimed' then return 'JOB_NOT_CLAIMED' end
  if not same_fence then return 'LEASE_EXPIRED' end
  if not conductor then
    if not mine then return 'JOB_NOT_CLAIMED' end
    if job.lease_until <= now then return 'LEASE_EXPIRED' end
  end
end

local function write_end(job_id, job, outcome, result_ref, reason)
  count_ended(1, job.bytes)
  local event = record(next_event(), 'job.' .. outcome, job_id, { project = job.project, from = 'claimed', to = outcome,
    attempts = whole(job.attempts), fence = job.fence, reason = reason, prev = job.last_event })
  local changed = { 'state', outcome, 'lease_until', '', 'changed_at', at_now, 'last_event', event }
  local function also(field, value)
    if value == '' then return end
    changed[#changed + 1] = field
    changed[#changed + 1] = value
  end
  also('result_ref', result_ref)
  also('reason', reason)
  redis.call('HSET', key_job(job_id), unpack(changed))
end
