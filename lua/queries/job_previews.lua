-- Returns the progress and the start of the payload of several jobs. Payloads are returned as stored: the client masks
-- credentials in them and does any text search.
-- Flags:     no-writes
-- Arguments: number of bytes per payload, job IDs...
-- Reply:     per job, until Limits.chunk_bytes or MAX_JOBS: its progress, the start of its payload and the payload's
--            size; '', '' and 0 for a job that is missing or outside the caller's grants
-- Cost:      O(jobs + bytes returned)
local Limits = require('limits')
local Script = require('entry.script')
local Views = require('engine.views.views')

local MAX_JOBS = 250

return Script.query(function(ctx, bytes, ...)
  local rows = {}
  local total = 0
  for n, job_id in ipairs({ ... }) do
    local job = Views.job(ctx, job_id)
    rows[n] = job and { Views.progress(ctx, job), Views.payload(ctx, job, bytes) } or { '', '', 0 }
    total = total + #rows[n][2]
    if n == MAX_JOBS or total >= Limits.chunk_bytes then
      break
    end
  end
  return rows
end)
