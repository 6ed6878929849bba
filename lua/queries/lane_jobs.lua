-- Returns the statuses of one page of a lane's jobs. A lane outside the caller's grants has none, like a missing one.
-- Flags:     no-writes
-- Arguments: lane ID, cursor ('0' at first)
-- Reply:     the statuses, the ID of a job whose live lease the caller holds (or ''), the next cursor (or '')
-- Cost:      O(log N + PAGE_SIZE)
local Auth = require('lib.auth')
local Script = require('entry.script')
local Views = require('engine.views.views')

local call = redis.call
local PAGE_SIZE = 100

-- Most jobs of a large lane are finished, and one field gives their status.
local function read_job(ctx, job_id)
  local state = redis.pcall('HGET', ctx.prefix .. 'job:' .. job_id, 'state')
  if state == 'completed' or state == 'failed' then
    return { status = state }
  end
  return Views.job(ctx, job_id) or {}
end

return Script.query(function(ctx, lane_id, cursor)
  local project = redis.pcall('HMGET', ctx.prefix .. 'lane:' .. lane_id, 'project')[1]
  -- Read the index of an impossible ID, so that a missing lane costs as much as a hidden one of the caller's project.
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
