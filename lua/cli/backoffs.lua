-- The redis-cli command that ends the backoff of a kind's retrying jobs. It is a pass (see passes.lua), from the job
-- that is due first to the one that is due last.
local Blockers = require('engine.views.blockers')
local Calls = require('cli.calls')
local Index = require('engine.lifecycle.index')
local Passes = require('cli.passes')
local Records = require('engine.store.records')
local Remedies = require('cli.remedies')
local Script = require('entry.script')
local Text = require('cli.text')
local Transitions = require('engine.lifecycle.transitions')
local Views = require('engine.views.views')

local show = Calls.show
local Backoffs = {}

-- Queues those of the jobs that are still retrying. Unlike job_run_now.lua, it leaves their groups alone, because a
-- group's delay may be what a receiver has asked for. Replies with the effect, the number of queued jobs, how many of
-- them are in a delayed group, and when the last of those delays ends.
local expedite = Script.operator(Index.buffered(function(ctx, ...)
  local queued, held, held_until = 0, 0, 0
  for _, job_id in ipairs({ ... }) do
    local view = Views.job(ctx, job_id)
    local job = view and view.status == 'retrying' and Records.read(ctx, job_id)
    if job then
      Transitions.expedite(ctx, job)
      local delay_end = Blockers.group_delay_end(ctx, job)
      queued = queued + 1
      held = held + (delay_end and 1 or 0)
      held_until = math.max(held_until, delay_end or 0)
    end
  end
  return { queued > 0 and 'written' or 'unchanged', queued, held, held_until }
end))

-- `from` and `page` are the two cursors of job_list_by_status.lua.
local function list_retrying(ctx, kind, count, from, page)
  local filters = cjson.encode({ status = 'retrying', kind = kind })
  local script = require('queries.job_list_by_status')
  local _, later, rows, next_page = Calls.run(ctx, script, 'operator', '1', from, count, filters, page)
  return rows, later ~= '' and later .. '/' .. page or next_page ~= '' and '/' .. next_page
end

-- Names the command if the kind has retrying jobs in one page of queues.
function Backoffs.suggest(ctx, kind, page)
  if list_retrying(ctx, kind, 1, '', page)[1] then
    Remedies.show_command(ctx, 'to run the retrying jobs now', 'run_now_kind', kind)
  end
end

function Backoffs.run_now(ctx, input)
  local newest, rest = Passes.begin(ctx, input.cursor, '[^/]*/.*')
  local from, page = (rest or '/'):match('^([^/]*)/(.*)')
  if from ~= '' and not from:find('^%d+:.') then
    Calls.fail_on_cursor()
  end
  local rows, cursor = list_retrying(ctx, input.kind, Passes.JOBS_PER_STEP, from, page)
  local job_ids = {}
  for _, row in ipairs(rows) do
    local job = Views.job(ctx, row[2][2])
    if not Passes.has_changed(job, newest) then
      table.insert(job_ids, job.id)
    end
  end
  local _, queued, held, held_until = Calls.run(ctx, expedite, unpack(job_ids))
  show(ctx, 'due now', queued)
  if held > 0 then
    show(ctx, "  still held by their group's delay", held)
    show(ctx, '  the last delay ends', Text.relative_time(ctx, held_until))
  end
  show(ctx, 'changed since the first page, so left out', #rows > #job_ids and #rows - #job_ids)
  Passes.show_cursor(ctx, newest, cursor)
end

return Backoffs
