-- Adds an entry to the log of a job under a live lease (see logs.lua). Writes no event.
-- Redis rejects the call if it is out of memory.
-- Flags:     none
-- Arguments: job ID, fence, sequence number, text
-- Reply:     'unchanged', even after a write, so that the client does not wait for a durability check for log output
-- Errors:    INVALID_ARGUMENT, JOB_NOT_FOUND, JOB_ALREADY_TERMINAL, JOB_NOT_CLAIMED, LEASE_EXPIRED
-- Cost:      O(log N), plus deleting old entries and up to 32 other logs to stay within the size limits
-- Retry:     runs again, but an entry is ignored unless its fence and sequence number come after the newest entry's
local Guards = require('entry.guards')
local Limits = require('limits')
local Logs = require('engine.store.logs')
local Script = require('entry.script')

local MAX_DIGITS = 15

return Script.tool(function(ctx, job_id, fence, sequence, text)
  if fence == '' then
    return nil, 'INVALID_ARGUMENT fence'
  end
  if #sequence > MAX_DIGITS or not sequence:find('^%d+$') then
    return nil, 'INVALID_ARGUMENT sequence'
  end
  if #text > Limits.log_entry then
    return nil, 'INVALID_ARGUMENT text'
  end
  local job, problem = Guards.read_leased_job(ctx, job_id, fence)
  if not job then
    return nil, problem
  end
  if text ~= '' then
    Logs.append(ctx, job, sequence, text)
  end
  return { 'unchanged' }
end)
