-- Reads whole jobs, for export. Operators only.
-- Flags:     no-writes
-- Arguments: the order: 'jobs' (all jobs, by the number of their creation event) or 'finished' (finished jobs, by the
--            number of their last event); the event number to start after; the number of jobs to look at
-- Reply:     the last event number looked at; 1 if there may be more, or 0; per job: its event number, size, row and
--            details (see views.lua), payload and values (see values.lua). If retention has deleted completed jobs that
--            a 'finished' scan has yet to reach, the list has `{ event number, 'completed' }` in the place of the
--            newest of them. Deleted failed jobs are reported likewise, with 'failed'.
-- Errors:    DENIED
-- Cost:      O(log N) per job; stops after Limits.chunk_bytes of payloads, errors, values and results
local Limits = require('limits')
local Records = require('engine.store.records')
local Retention = require('engine.lifecycle.retention')
local Script = require('entry.script')
local Values = require('engine.store.values')
local Views = require('engine.views.views')

local call = redis.call
local try_call = redis.pcall
-- The sorted sets to merge for each order. A job keeps its score when it moves between the sets `finished:*` and
-- `held`. So a scan sees the job exactly once, even if such a move happens during the scan.
local INDEXES = {
  jobs = { 'jobs' },
  finished = { 'finished:completed', 'finished:failed', 'finished:never_ran', 'finished:batch_never_ran', 'held' },
}

local function add_jobs(ctx, entries, index, after, count)
  local page = call('ZRANGE', ctx.prefix .. index, '(' .. after, '+inf', 'BYSCORE', 'LIMIT', 0, count, 'WITHSCORES')
  for n = 1, #page, 2 do
    table.insert(entries, { event = tonumber(page[n + 1]), job_id = page[n] })
  end
end

local function add_gaps(ctx, entries, after)
  for _, state in ipairs({ 'completed', 'failed' }) do
    local pruned = 0
    for _, index in ipairs(Retention.INDEXES[state]) do
      local last_event = tonumber(call('HGET', ctx.profile_key, index .. '_pruned')) or 0
      pruned = math.max(pruned, last_event)
    end
    if pruned > tonumber(after) then
      table.insert(entries, { event = pruned, deleted = state })
    end
  end
end

-- Returns the reply row for an index entry, and its size in bytes. Returns nil for a stale entry, whose job is missing
-- or, in a scan of finished jobs, is not finished.
local function read_entry(ctx, order, entry)
  if entry.deleted then
    return { entry.event, entry.deleted }, 0
  end
  local job = Views.job(ctx, entry.job_id)
  if not job or order == 'finished' and not Records.is_finished(job) then
    return nil
  end
  local payload = try_call('GET', ctx.prefix .. 'payload:' .. job.id)
  if type(payload) ~= 'string' then
    payload = ''
  end
  local details, detail_bytes = Views.details(ctx, job)
  local bytes = #payload + detail_bytes
  local values = Values.read(ctx, job.id)
  for _, text in ipairs(values) do
    bytes = bytes + #text
  end
  return { entry.event, bytes, Views.row(ctx, job), details, payload, values }, bytes
end

return Script.query(function(ctx, order, after, count)
  if not ctx.operator then
    return nil, 'DENIED'
  end
  local entries = {}
  for _, index in ipairs(INDEXES[order]) do
    add_jobs(ctx, entries, index, after, count)
  end
  if order == 'finished' then
    add_gaps(ctx, entries, after)
  end
  table.sort(entries, function(a, b)
    return a.event < b.event
  end)
  local rows = {}
  local bytes = 0
  local position = tonumber(after)
  for n, entry in ipairs(entries) do
    local row, size = read_entry(ctx, order, entry)
    if row then
      rows[#rows + 1] = row
      bytes = bytes + size
    end
    position = entry.event
    if n >= tonumber(count) or bytes >= Limits.chunk_bytes then
      return { position, 1, rows }
    end
  end
  return { position, 0, rows }
end)
