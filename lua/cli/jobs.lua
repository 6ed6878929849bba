-- The redis-cli commands that show a job and its values, and list failures.
local Calls = require('cli.calls')
local Limits = require('limits')
local Remedies = require('cli.remedies')
local Text = require('cli.text')
local Views = require('engine.views.views')

-- The sort direction of each status: retrying jobs are listed with the next due first, the others newest first.
local FAILURE_ORDER = { retrying = '1', exhausted = '-1', failed = '-1' }
local MAX_FAILURES = 20
local PAYLOAD_BYTES = 1000
-- `job` divides this among a job's steps, values and messages, but shows at least the minimum of each.
local SAVED_BYTES = 65536
local MIN_ENTRY_BYTES = 64
local IS_TIME = { lease_until = true, tick = true, waiting_since = true }
local fail = Calls.fail
local run = Calls.run
local show = Calls.show
local JobCommands = {}

-- Lists the retrying, exhausted and failed jobs. A cursor continues the list of one status. Its format is
-- `<status>/<job cursor>/<queue cursor>`, with the two cursors that job_list_by_status.lua takes.
function JobCommands.failures(ctx, input)
  local only, from, page = (input.cursor or ''):match('^(%l+)/(.-)/(.*)')
  if input.cursor and not FAILURE_ORDER[only] then
    Calls.fail_on_cursor()
  end
  for _, status in ipairs(only and { only } or { 'retrying', 'exhausted', 'failed' }) do
    local filters = cjson.encode({ status = status, kind = input.kind, cancelled = false })
    local script = require('queries.job_list_by_status')
    local order = FAILURE_ORDER[status]
    local _, older, rows, next_page = run(ctx, script, 'operator', order, from or '', MAX_FAILURES, filters, page or '')
    show(ctx, status, #rows .. ' shown')
    for _, row in ipairs(rows) do
      local _, job_id = unpack(row[2])
      local job = Views.job(ctx, job_id)
      show(ctx, job.id .. ' ' .. (job.kind or ''), Views.last_error(ctx, job) or 'no reason recorded')
    end
    local cursor = older ~= '' and older .. '/' .. (page or '') or next_page ~= '' and '/' .. next_page
    Calls.show_cursor(ctx, cursor and status .. '/' .. cursor)
  end
end

-- Shows the first `bytes` of each of a job's steps, values and messages, or of those of one name. Returns their number.
local function show_saved(ctx, job_id, bytes, only)
  local count, entries = run(ctx, require('queries.job_values'), 'operator', job_id, Limits.values, bytes, only)
  for _, entry in ipairs(entries) do
    local sort, name, text, size = unpack(entry)
    local label = sort == 'step' and text:find('^{"shampoo:error": ') and 'failed step' or sort
    local is_cut = #text < size
    table.insert(ctx.lines, Text.whole_line(label .. ' ' .. name .. ': ' .. (is_cut and Text.mark_cut(text) or text)))
    if is_cut then
      Remedies.show_command(ctx, '  to read it whole', 'value', job_id, name)
    end
  end
  return count
end

function JobCommands.value(ctx, input)
  if show_saved(ctx, input.id, Limits.value, input.entry) == 0 then
    fail('ERR the job has no step, value or message of that name; shampoo_job lists them')
  end
end

function JobCommands.job(ctx, input)
  local _, _, details, payload = run(ctx, require('queries.job_get'), 'operator', input.id, PAYLOAD_BYTES)
  local progress, _, errors, result, saved = unpack(details)
  local job = Views.job(ctx, input.id)
  show(ctx, 'status', job.status)
  for _, field in ipairs(Views.FIELDS) do
    local is_time = (field:find('_at$') or IS_TIME[field]) and tonumber(job[field])
    show(ctx, field, is_time and Text.relative_time(ctx, job[field]) or job[field])
  end
  show(ctx, 'progress', progress)
  show(ctx, 'payload', payload)
  if saved[1] then
    show_saved(ctx, job.id, math.max(MIN_ENTRY_BYTES, math.floor(SAVED_BYTES / #saved)), '')
  end
  show(ctx, 'result', result)
  show(ctx, 'error', Views.last_error(ctx, job))
  local ok, latest = pcall(cjson.decode, (errors[#errors] or ''):match('{.*'))
  for line in tostring(ok and latest.detail or ''):gmatch('[^\n]+') do
    show(ctx, 'detail', line)
  end
end

return JobCommands
