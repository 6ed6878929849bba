-- The redis-cli commands that retry jobs.
--
-- `retry_kind` and `retry_batch` are passes (see passes.lua). They go from the oldest job to the newest, so parents
-- come before their dependents.
local Backoffs = require('cli.backoffs')
local BatchCancellation = require('engine.lifecycle.batch_cancellation')
local Batches = require('engine.store.batches')
local Calls = require('cli.calls')
local Passes = require('cli.passes')
local Views = require('engine.views.views')

local show = Calls.show
local JOBS_PER_STEP = Passes.JOBS_PER_STEP
local MAX_LISTED = 20
local DEPENDENT_STATUSES = {
  revived = 'requeued with its parent',
  more = 'more dependents follow when it completes',
  doomed = 'its batch cannot complete',
  needs_retry = 'has opened the batch, and needs a retry too',
}
local JOB_ERRORS = { BATCH_CANCELLED = true, PARENT_FAILED = true, UNIQUE_KEY_IN_USE = true, QUOTA_EXCEEDED = true }
local IS_RETRYABLE = { failed = true, exhausted = true }
local Retries = {}

-- Iterates over the IDs and statuses in a report of revival.lua.
local function entries(report)
  return report:gmatch('([^ ,]+) ([^,]+)')
end

local function describe(status)
  return DEPENDENT_STATUSES[status] or 'stays failed, ' .. status
end

function Retries.job(ctx, input, ignore_parents)
  Calls.allow_writes(ctx)
  local script = require('manage.job_requeue')
  local _, report = Calls.run(ctx, script, 'operator', input.id, '', '0', '', '', ignore_parents or '')
  show(ctx, input.id, 'requeued')
  for job_id, status in entries(report) do
    show(ctx, '  ' .. job_id, describe(status))
  end
end

function Retries.ignoring_parents(ctx, input)
  Retries.job(ctx, input, 'ignore_parents')
end

-- Returns the state of a step, and the rest of its cursor, which must match `pattern`. In the state, `notes` lists the
-- IDs that deserve a line of output, and maps each to its latest status.
local function begin(ctx, cursor, pattern)
  local newest, rest = Passes.begin(ctx, cursor, pattern)
  return { newest = newest, budget = JOBS_PER_STEP, retried = 0, revived = 0, cancelled = 0, notes = {} }, rest
end

local function note(step, id, status)
  if step.notes[id] == nil then
    table.insert(step.notes, id)
  end
  step.notes[id] = status ~= 'revived' and status
end

local function retry(ctx, step, job)
  step.budget = step.budget - 1
  if not (job and IS_RETRYABLE[job.status]) or Passes.has_changed(job, step.newest) then
    return
  end
  if job.cancelled and not (step.names_batch and BatchCancellation.has_cancelled(ctx, job.id)) then
    step.cancelled = step.cancelled + 1
    return
  end
  local selection = step.names_batch and '' or 'filtered'
  local reply, code = Calls.try(ctx, require('manage.job_requeue'), 'operator', job.id, '', '0', '', selection)
  if JOB_ERRORS[code] then
    return note(step, job.id, code:lower())
  end
  local _, report = Calls.check(reply, code)
  step.retried = step.retried + 1
  for id, status in entries(report) do
    step.budget = step.budget - 1
    step.revived = step.revived + (status == 'revived' and 1 or 0)
    note(step, id, status)
  end
end

local function show_outcome(ctx, step)
  show(ctx, 'requeued', step.retried)
  show(ctx, 'requeued with their parents', step.revived > 0 and step.revived)
  show(ctx, 'cancelled, so left out', step.cancelled > 0 and step.cancelled)
  local count = 0
  for _, id in ipairs(step.notes) do
    count = count + (step.notes[id] and 1 or 0)
    show(ctx, '  ' .. id, count <= MAX_LISTED and step.notes[id] and describe(step.notes[id]))
  end
  show(ctx, '  not shown', count > MAX_LISTED and count - MAX_LISTED)
end

-- Retries some of a kind's jobs that have one status. `from` and `page` are the two cursors of job_list_by_status.lua.
-- Returns them for the next step as `<from>/<page>`, or nil if the status is done.
local function retry_status(ctx, step, kind, status, from, page)
  local filters = cjson.encode({ status = status, kind = kind })
  local script = require('queries.job_list_by_status')
  local _, later, rows, next_page = Calls.run(ctx, script, 'operator', '1', from, JOBS_PER_STEP, filters, page)
  for _, row in ipairs(rows) do
    if step.budget <= 0 then
      return from .. '/' .. page
    end
    local job = Views.job(ctx, row[2][2])
    if job and job.status == status and Passes.has_changed(job, step.newest) then
      later = '' -- the remaining jobs have failed even later
      break
    end
    retry(ctx, step, job)
    from = row[1]
  end
  return later ~= '' and later .. '/' .. page or next_page ~= '' and '/' .. next_page or nil
end

function Retries.kind(ctx, input)
  local step, rest = begin(ctx, input.cursor, '%l+/[^/]*/.*')
  local status, from, page = (rest or 'exhausted//'):match('^(%l+)/([^/]*)/(.*)')
  if not IS_RETRYABLE[status] then
    Calls.fail_on_cursor()
  end
  local cursor = retry_status(ctx, step, input.kind, status, from, page)
  if not cursor and status == 'exhausted' then
    status = 'failed'
    cursor = retry_status(ctx, step, input.kind, status, '', '')
  end
  show_outcome(ctx, step)
  Backoffs.suggest(ctx, input.kind, page)
  Passes.show_cursor(ctx, step.newest, cursor and status .. '/' .. cursor)
end

function Retries.batch(ctx, input)
  Calls.run(ctx, require('batches.batch_get'), 'operator', input.id)
  local step, from = begin(ctx, input.cursor, '%d+')
  step.names_batch = true
  if not from then
    Calls.run(ctx, require('batches.batch_close'), 'operator', input.id, 'restore')
  end
  -- A job whose last lease has expired joins the batch's failures only when that timer is handled.
  Calls.run(ctx, require('manage.job_expire'))
  local key = Batches.jobs_key(ctx, { id = input.id }, 'failed')
  local jobs =
    redis.call('ZRANGE', key, '(' .. (from or 0), '+inf', 'BYSCORE', 'LIMIT', 0, JOBS_PER_STEP + 1, 'WITHSCORES')
  local cursor
  for n = 1, #jobs, 2 do
    if step.budget <= 0 then
      cursor = jobs[n - 1]
      break
    end
    retry(ctx, step, Views.job(ctx, jobs[n]))
  end
  show_outcome(ctx, step)
  Passes.show_cursor(ctx, step.newest, cursor)
end

return Retries
