#!lua flags=no-writes
-- Walk the jobs by their last event, oldest first: those whose last event was trimmed, then along the feed.
-- Request: 'ended' for those with an outcome only, or ''; 'whole' for all their facts and their payloads, or ''; the
--          event number after which to begin, how many jobs, at most 200, or 100 whole ones
-- Reply:   server time, the event number up to which the walk has come, 'more' or '' at the end, a list of jobs, each:
--          the number of its last event, job_id, what the checkpoint carries of a job with an outcome whose last event
--          was trimmed, else '', then either state, changed_at, bytes, or all facts below in their order and the
--          payload
-- Refuses: nothing
-- Touches: history, carried, checkpoint, job, payload
-- Cost:    O(log N + L): N events, L those looked at, at most 400; of payloads at most 256 KiB and one more
-- Again:   the jobs as they are then
-- Pieces:  clock, call
local ended, whole_jobs, after = ARGV[7] == 'ended', ARGV[8] == 'whole', ARGV[9]
local most = math.min(whole_jobs and 100 or 200, ARGV[10])
local WHOLE = { 'state', 'changed_at', 'bytes', 'kind', 'project', 'lane_id', 'owner', 'holder', 'attempts', 'fence',
  'lease_until', 'due_at', 'created_at', 'result_ref', 'reason', 'seq', 'last_event' }
local BRIEF = { 'state', 'changed_at', 'bytes' }
local FACTS, OUTCOMES = whole_jobs and WHOLE or BRIEF, { completed = true, failed = true }

-- check
local jobs, looked, weight = {}, 0, 0

-- A job stands where its last event does; its other events lead nowhere.
local function look(job_id, number, trimmed)
  if redis.pcall('HMGET', key_job(job_id), 'last_event')[1] ~= number then return end
  local found = redis.pcall('HMGET', key_job(job_id), unpack(FACTS))
  if ended and not OUTCOMES[found[1]] then return end
  local carried = trimmed and ended and redis.call('HGET', key_checkpoint(), 'job:' .. job_id) or ''
  if trimmed and ended and carried == '' then return end -- nothing but its hash tells that it has ended
  local job = { number, job_id, carried }
  for n = 1, #FACTS do job[n + 3] = found[n] or '' end
  if whole_jobs then
    job[#job + 1] = redis.pcall('GET', key_payload(job_id))
    if type(job[#job]) ~= 'string' then job[#job] = '' end
    weight = weight + #job[#job]
  end
  jobs[#jobs + 1] = job
end

local function full() return #jobs >= most or weight >= 262144 or looked >= 300 end

local function walk_carried()
  local page = redis.call('ZRANGE', key_carried(), '(' .. after, '+inf', 'BYSCORE', 'LIMIT', 0, 100, 'WITHSCORES')
  for n = 1, #page, 2 do
    after, looked = whole(tonumber(page[n + 1])), looked + 1
    if page[n]:sub(1, 4) == 'job:' then look(page[n]:sub(5), after, true) end
    if full() then return true end
  end
  return #page == 200 -- members and their numbers
end

local function walk_feed()
  local page = redis.call('XRANGE', key_history(), '(' .. after .. '-0', '+', 'COUNT', 100)
  for _, event in ipairs(page) do
    after, looked = event[1]:match('^%d+'), looked + 1
    local name = event[2][2]
    -- Only these two events leave a job with an outcome.
    if ended and (name == 'job.completed' or name == 'job.failed') or not ended and name:sub(1, 4) == 'job.' then
      look(event[2][4], after)
    end
    if full() then return true end
  end
  return #page == 100
end

while not full() and walk_carried() do end
while not full() and walk_feed() do end
return { whole(now), after, full() and 'more' or '', jobs }
