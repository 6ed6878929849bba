-- Returns a page of a job's log (see logs.lua).
-- Flags:     no-writes
-- Arguments: job ID; cursor: the ID of the last entry read, '0' to start at the oldest, or '' for the newest entries
-- Reply:     the job's status; 1 if the cursor's entry is gone (for the cursor '0', if the log was trimmed), else 0;
--            the next cursor; per entry: attempt, time, text
-- Errors:    JOB_NOT_FOUND
-- Cost:      O(bytes returned)
local Limits = require('limits')
local Logs = require('engine.store.logs')
local Script = require('entry.script')
local Views = require('engine.views.views')

local function take(entries, max_bytes)
  local taken = {}
  for entry in entries do
    max_bytes = max_bytes - entry.size
    if max_bytes < 0 then
      break
    end
    taken[#taken + 1] = entry
  end
  return taken
end

local function read_tail(key)
  local newest_first = take(Logs.entries(key, nil, true), Limits.log_entry)
  local entries = {}
  for n = #newest_first, 1, -1 do
    entries[#entries + 1] = newest_first[n]
  end
  return entries
end

return Script.query(function(ctx, job_id, cursor)
  local job = Views.job(ctx, job_id)
  if not job then
    return nil, 'JOB_NOT_FOUND'
  end
  local key = Logs.key(ctx, job_id)
  local dropped = false
  local entries
  if cursor == '' then
    entries = read_tail(key)
    cursor = '0'
  elseif cursor == '0' then
    entries = take(Logs.entries(key), Limits.log_page)
    dropped = redis.call('HGET', ctx.prefix .. 'job:' .. job_id, 'log') == 'trimmed'
  else
    entries = take(Logs.entries(key, cursor), Limits.log_page)
    dropped = not redis.call('XRANGE', key, cursor, cursor)[1]
  end
  local rows = {}
  for n, entry in ipairs(entries) do
    rows[n] = { entry.attempt, entry.at, entry.text }
    cursor = entry.id
  end
  return { job.status, dropped and 1 or 0, cursor, rows }
end)
