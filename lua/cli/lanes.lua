-- The redis-cli commands that read lanes.
local Calls = require('cli.calls')
local Lanes = require('lib.lanes')
local Text = require('cli.text')
local Views = require('engine.views.views')

local LANE_FIELDS = {
  'state',
  'review_state',
  'merge_state',
  'result_commit',
  'project',
  'quorum_id',
  'assignee',
  'task_id',
  'depends_on',
  'repo',
  'branch',
  'base_ref',
  'worktree',
  'created_at',
  'changed_at',
}
local MAX_LANES = 20
local MAX_LANE_JOBS = 20
local fail = Calls.fail
local run = Calls.run
local show = Calls.show
local LaneCommands = {}

-- Returns '-' for an empty field of a lane, which `show` would omit. An empty field matters: a missing review can be
-- why the lane does not merge.
local function or_dash(value)
  return value == '' and '-' or value
end

local function check_lane_state(state)
  for _, known in ipairs(Lanes.STATES) do
    if state == known then
      return
    end
  end
  fail('ERR state must be one of ' .. table.concat(Lanes.STATES, ', '))
end

-- Lists lanes, newest first. The cursor after FROM is the `seq` (creation event number) of the last lane shown.
function LaneCommands.lanes(ctx, input)
  local by_state = ''
  if input.state then
    check_lane_state(input.state)
    by_state = 'state'
  end
  if input.cursor and not input.cursor:find('^%d+$') then
    Calls.fail_on_cursor()
  end
  local script = require('lanes.lane_list')
  local cursor = input.cursor or ''
  -- The four empty arguments turn off the filters by quorum and by project. Ask for one lane more than is shown, to
  -- learn whether there is another page.
  local _, rows = run(ctx, script, 'operator', '', '', '', '', by_state, input.state or '', MAX_LANES + 1, cursor)
  local count = math.min(#rows, MAX_LANES)
  show(ctx, 'lanes', count .. ' shown')
  for n = 1, count do
    local lane_id, _, project, state, review_state, merge_state, assignee, _, _, _, _, branch, seq = unpack(rows[n])
    local parts = {
      'project ' .. or_dash(project),
      'state ' .. state,
      'review ' .. or_dash(review_state),
      'merge ' .. or_dash(merge_state),
      'assignee ' .. or_dash(assignee),
      'branch ' .. or_dash(branch),
    }
    show(ctx, lane_id, table.concat(parts, ', '))
    cursor = seq
  end
  Calls.show_cursor(ctx, #rows > count and cursor)
end

local function show_lane_jobs(ctx, lane_id)
  local filters = cjson.encode({ lane_id = lane_id })
  local _, _, rows = run(ctx, require('queries.job_list'), 'operator', '', MAX_LANE_JOBS + 1, filters, '')
  local count = math.min(#rows, MAX_LANE_JOBS)
  show(ctx, 'newest jobs', count .. ' shown')
  for n = 1, count do
    local _, job_id = unpack(rows[n][2])
    local job = Views.job(ctx, job_id)
    local text = job.status
    local last_error = Views.last_error(ctx, job)
    if last_error then
      text = text .. ', ' .. last_error
    end
    show(ctx, '  ' .. job.id .. ' ' .. (job.kind or ''), text)
  end
  show(ctx, '  older jobs', #rows > count and 'not shown')
end

function LaneCommands.lane(ctx, input)
  local _, values = run(ctx, require('queries.lane_get'), 'operator', input.id, '', '', unpack(LANE_FIELDS))
  for n, field in ipairs(LANE_FIELDS) do
    local value = values[n]
    if field:find('_at$') and tonumber(value) then
      value = Text.relative_time(ctx, value)
    elseif field == 'repo' then
      value = value:gsub('://[^/]*@', '://***@'):gsub('([?&][^=&]*=)[^&]*', '%1***') -- credentials
    end
    show(ctx, field, or_dash(value))
  end
  show_lane_jobs(ctx, input.id)
end

return LaneCommands
