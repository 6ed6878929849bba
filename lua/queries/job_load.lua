-- Returns a job's values, steps and messages (see values.lua).
-- Flags:     no-writes
-- Arguments: job ID; a fence, if the caller must hold that claim, or ''; a name, or '' for all; 'admit' if the
--            caller is about to store values
-- Reply:     a flat list of fields and entries
-- Errors:    JOB_NOT_FOUND; with a fence also JOB_ALREADY_TERMINAL, JOB_NOT_CLAIMED, LEASE_EXPIRED;
--            with 'admit' also QUOTA_EXCEEDED
-- Cost:      O(bytes returned), which is at most Limits.values_bytes
local Records = require('engine.store.records')
local Script = require('entry.script')
local Values = require('engine.store.values')

local function read_named(ctx, job, name)
  local found = {}
  for _, field in ipairs({ 'value:' .. name, 'step:' .. name, 'message:' .. name }) do
    local entry = redis.call('HGET', Values.key(ctx, job.id), field)
    if entry then
      table.insert(found, field)
      table.insert(found, entry)
    end
  end
  return found
end

return Script.query(function(ctx, job_id, fence, name, admit)
  local job = Records.read_visible(ctx, job_id)
  if not job then
    return nil, 'JOB_NOT_FOUND'
  end
  local problem = fence ~= '' and Records.check_lease(ctx, job, fence)
  problem = problem or admit == 'admit' and Values.check_start(ctx, job)
  if problem then
    return nil, problem
  end
  if name ~= '' then
    return read_named(ctx, job, name)
  end
  -- Let a corrupt key fail the call. Without its values, the job would run its finished steps again.
  return redis.call('HGETALL', Values.key(ctx, job.id))
end)
