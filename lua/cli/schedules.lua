-- The redis-cli commands that list, pause and resume schedules.
local Calls = require('cli.calls')
local Text = require('cli.text')

local show = Calls.show
local DEFAULT_PROJECT = 'default'
local ScheduleCommands = {}

function ScheduleCommands.list(ctx, input)
  local _, cursor, rows = Calls.run(ctx, require('schedules.schedule_list'), 'operator', input.cursor or '', '')
  show(ctx, 'schedules', #rows .. ' shown')
  for _, row in ipairs(rows) do
    local schedule = cjson.decode(row)
    local parts = { schedule.status, schedule.cron .. ' ' .. schedule.timezone }
    -- A tick from before the end of a pause is not due, and only a client can compute the one that is.
    if schedule.status == 'active' and schedule.next_at > schedule.resumed_at then
      table.insert(parts, 'due ' .. Text.relative_time(ctx, schedule.next_at))
    end
    show(ctx, schedule.name .. (schedule.project ~= '' and ' in ' or '') .. schedule.project, table.concat(parts, ', '))
  end
  Calls.show_cursor(ctx, cursor)
end

local function set_state(ctx, input, label, state)
  local script = require('schedules.schedule_pause')
  Calls.change(ctx, input.schedule, label, script, 'operator', input.project or DEFAULT_PROJECT, input.schedule, state)
end

function ScheduleCommands.pause(ctx, input)
  set_state(ctx, input, 'paused', 'paused')
end

function ScheduleCommands.resume(ctx, input)
  set_state(ctx, input, 'running', '')
end

return ScheduleCommands
