#!lua flags=allow-oom
-- Delete jobs with an outcome that are kept no longer, in the order of their last events; never anything live.
-- Request: the number up to which jobs are gone already, the number up to which they are gone then; of each job with an
--          outcome whose last event stands between them its id, that event's number and, where that is trimmed, the text
--          that the checkpoint carries of the job, which says the outcome too, else ''; at most 200
-- Reply:   how many are gone and the bytes of their payloads; -1 and 0, and nothing is deleted, when the first number is
--          another by now, or an event was trimmed since it was read
-- Refuses: REQUEST_ID_REUSED
-- Touches: maintenance, replay, profile, history, job, payload, jobs_of, carried, checkpoint
-- Cost:    O(B log N): B jobs, N events, jobs of a lane or entities with trimmed events; payloads are freed beside
-- Again:   under the same request id the first answer; else nothing, for the first number is another by then
-- Pieces:  clock, call, profile, unpaused, replay, event_lookup
local from, to = ARGV[7], ARGV[8]

-- check
redis.call('EXISTS', key_maintenance()) -- an access list that keeps it from a Redis user stops the move here
local answer, reused = recall()
if reused then return reused end
if answer then
  local before, size = answer:match('(%d+):(%d+)')
  return { tonumber(before), tonumber(size) }
end
local pruned = redis.call('HGET', key_profile(), 'pruned') or '0'
if pruned ~= from or tonumber(to) < tonumber(from) then return { -1, 0 } end

-- A hash alone is not believed, for an edit of one field would delete a live job: history must tell of the outcome too.
-- The event may have been trimmed since it was read; then what is carried of it must be read first.
local function told(job_id, number, carried)
  local event = event_at(number)
  if event then
    local name = event[2][2]
    return (name == 'job.completed' or name == 'job.failed') and event[2][4] == job_id, true
  end
  local same = carried ~= '' and redis.call('HGET', key_checkpoint(), 'job:' .. job_id) == carried
  return same, same
end

local gone, bytes = {}, 0
for n = 9, #ARGV, 3 do
  local job_id, number = ARGV[n], ARGV[n + 1]
  local job = redis.pcall('HMGET', key_job(job_id), 'state', 'last_event', 'lane_id', 'bytes')
  -- What has moved since, for instance a failed job that was queued again, stays.
  if (job[1] == 'completed' or job[1] == 'failed') and job[2] == number then
    local ended, read = told(job_id, number, ARGV[n + 2])
    if not read then return { -1, 0 } end
    if ended then
      gone[#gone + 1], bytes = { job_id, job[3] }, bytes + counted(job[4])
    end
  end
end

-- write
for _, job in ipairs(gone) do
  local job_id, lane_id = job[1], job[2]
  redis.call('DEL', key_job(job_id))
  redis.call('UNLINK', key_payload(job_id))
  if lane_id then redis.call('ZREM', key_jobs_of(lane_id), job_id) end
  redis.call('ZREM', key_carried(), 'job:' .. job_id)
  redis.call('HDEL', key_checkpoint(), 'job:' .. job_id)
end
redis.call('HSET', key_profile(), 'pruned', to, 'ended', whole(math.max(0, counted(profile.ended) - #gone)),
  'ended_bytes', whole(math.max(0, counted(profile.ended_bytes) - bytes)))
remember(whole(#gone) .. ':' .. whole(bytes))
return { #gone, bytes }
