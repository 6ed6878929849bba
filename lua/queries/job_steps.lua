-- Returns the start of the result of each of a job's finished steps (see values.lua).
-- Flags:     no-writes
-- Arguments: job ID, number of bytes of each entry
-- Reply:     a flat list of fields and entries
-- Errors:    JOB_NOT_FOUND
-- Cost:      O(size of the job's values), which is at most Limits.values_bytes
local Records = require('engine.store.records')
local Script = require('entry.script')
local Values = require('engine.store.values')

return Script.query(function(ctx, job_id, bytes)
  local job = Records.read_visible(ctx, job_id)
  if not job then
    return nil, 'JOB_NOT_FOUND'
  end
  local entries = Values.has_any(job) and Values.read(ctx, job.id) or {}
  local steps = {}
  for n = 1, #entries, 2 do
    if entries[n]:find('^step:') then
      table.insert(steps, entries[n])
      table.insert(steps, entries[n + 1]:sub(1, tonumber(bytes)))
    end
  end
  return steps
end)
