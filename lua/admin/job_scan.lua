-- Reads jobs in the order of their last events, for pruning and export. Operators only.
-- Flags:     no-writes
-- Arguments: 'finished' or ''; 'full' or ''; the event to start after; the number of events to look at
-- Reply:     the time; the last event looked at; 1 if there may be more, or 0; per job: ID, last event, changed_at,
--            size, and for a full scan its row (see engine.views), payload, errors and result
-- Errors:    DENIED
-- Cost:      O(log N) per event; stops after Limits.batch_bytes of payloads, errors and results
-- Retry:     reads again
local Failures = require('engine.failures')
local History = require('lib.history')
local Limits = require('limits')
local Results = require('engine.results')
local Script = require('lib.script')
local Views = require('engine.views')
local int = require('lib.codec').int

-- Iterates over event numbers, each with a job ID if the event may be a wanted job's last. Trimmed events come first.
local function candidates(ctx, after, count, finished_only)
  local key = ctx.prefix .. 'carried'
  local trimmed = redis.call('ZRANGE', key, '(' .. after, '+inf', 'BYSCORE', 'LIMIT', 0, count, 'WITHSCORES')
  local next_event, n = History.scan(ctx, after), 0
  return function()
    n = n + 2
    if trimmed[n] then return tonumber(trimmed[n]), trimmed[n - 1]:match('^job:(.*)') end
    local event = next_event()
    if not event then return nil end
    local finishes = event.name == 'job.completed' or event.name == 'job.failed'
    return event.number, (finishes or not finished_only and event.name:find('^job%.')) and event.entity_id
  end
end

local function read_job(ctx, job_id, event, finished_only)
  local state, last_event, changed_at, bytes =
    unpack(redis.pcall('HMGET', ctx.prefix .. 'job:' .. job_id, 'state', 'last_event', 'changed_at', 'bytes'))
  local wanted = state == 'completed' or state == 'failed' or state and not finished_only
  return wanted and last_event == event and { job_id, event, changed_at or '', bytes or '' }
end

return Script.query(function(ctx, filter, detail, after, count)
  if not ctx.operator then return nil, 'DENIED' end
  local jobs, remaining, bytes, finished_only = {}, tonumber(count), 0, filter == 'finished'
  for number, job_id in candidates(ctx, after, count, finished_only) do
    after, remaining = int(number), remaining - 1
    local job = job_id and read_job(ctx, job_id, after, finished_only)
    if job and detail == 'full' then
      local payload = redis.pcall('GET', ctx.prefix .. 'payload:' .. job_id)
      if type(payload) ~= 'string' then payload = '' end
      local errors, error_bytes = Failures.read(ctx, job_id)
      local view = Views.job(ctx, job_id)
      local result = Results.read(ctx, view)
      for _, part in ipairs({ Views.row(ctx, view), payload, errors, result }) do job[#job + 1] = part end
      bytes = bytes + #payload + error_bytes + #result
    end
    if job then jobs[#jobs + 1] = job end
    if remaining <= 0 or bytes >= Limits.batch_bytes then return { ctx.now_text, after, 1, jobs } end
  end
  return { ctx.now_text, after, 0, jobs }
end)
