-- Returns the statuses of one page of a lane's jobs. The page is empty if the lane is missing or outside the caller's
-- grants.
-- Flags:     no-writes
-- Arguments: lane ID, cursor ('0' at first)
-- Reply:     the statuses, the ID of a job whose live lease the caller holds (or ''), the next cursor (or '')
-- Cost:      O(log N + PAGE_SIZE)
local Auth = require('lib.auth')
local Script = require('entry.script')
local Views = require('engine.views.views')

local call = redis.call
local PAGE_SIZE = 100

-- Returns a job's view, or only its status if the job is finished. Reads the `state` field first, because most jobs of
-- a large lane are finished and need no other field.
local function read_job(ctx, job_id)
  local state = redis.pcall('HGET', ctx.prefix .. 'job:' .. job_id, 'state')
  if state == 'completed' or state == 'failed' then
    return { status = state }
  end
  return Views.job(ctx, job_id) or {}
end

return Script.query(function(ctx, lane_id, cursor)
  local project = redis.pcall('HMGET', ctx.prefix .. 'lane:' .. lane_id, 'project')[1]
  -- If the lane is missing or outside the caller's grants, read the index of '-', an ID that no lane has. Returning
  -- early would be faster than reading an empty lane. That difference could reveal a lane that is in the caller's
  -- project but hidden from the caller.
  if not (Auth.covers(ctx, project or '') and project) then
    lane_id = '-'
  end
  local key = ctx.prefix .. 'jobs_of:' .. lane_id
  local statuses = {}
  local held = ''
  local job_ids = call('ZRANGE', key, '(' .. cursor, '+inf', 'BYSCORE', 'LIMIT', '0', PAGE_SIZE)
  for _, job_id in ipairs(job_ids) do
    local job = read_job(ctx, job_id)
    statuses[#statuses + 1] = job.status
    if job.status == 'claimed' and job.owner == ctx.actor then
      held = job_id
    end
  end
  return { statuses, held, job_ids[PAGE_SIZE] and call('ZSCORE', key, job_ids[PAGE_SIZE]) or '' }
end)
