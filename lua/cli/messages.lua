-- The redis-cli commands that list the jobs which wait for a message, and send one.
local Calls = require('cli.calls')
local Limits = require('limits')
local Text = require('cli.text')
local Views = require('engine.views.views')

local LITERALS = { ['true'] = true, ['false'] = true, null = true }
local MAX_JOBS = 20
local Messages = {}

local function is_number(token)
  local whole, rest = token:match('^-?(%d+)(.*)')
  if not whole or whole:find('^0%d') then
    return false
  end
  if rest == '' then
    return math.abs(tonumber(token)) < 2 ^ 63 -- job_load would round a larger integer
  end
  rest = rest:gsub('^%.%d+', ''):gsub('^[eE][+-]?%d+', '')
  return rest == '' and math.abs(tonumber(token)) < math.huge
end

-- Whether text is JSON that every client can read. cjson alone also accepts NaN, hexadecimal numbers and invalid UTF-8.
local function is_json(text)
  if not (Text.is_printable(text, Limits.value) and pcall(cjson.decode, text)) then
    return false
  end
  local outside_strings = text:gsub('\\.', ''):gsub('"[^"]*"', ' ')
  for token in outside_strings:gmatch('[^ ,:{}%[%]]+') do
    if not (LITERALS[token] or is_number(token)) then
      return false
    end
  end
  local depth = 0
  for bracket in outside_strings:gmatch('[{}%[%]]') do
    depth = depth + (bracket:find('[{%[]') and 1 or -1)
    if depth > Limits.nesting then
      return false
    end
  end
  return true
end

function Messages.send(ctx, input)
  local text = input.json
  if not is_json(text) then
    Calls.fail([[ERR the value must be JSON on one line, such as true, '{"by": "ada"}' or '"yes"']])
  end
  if input.event and not input.event:find('^[1-9]%d*$') then
    Calls.fail("ERR AT needs the job's last_event, which shampoo_job shows")
  end
  Calls.allow_writes(ctx)
  local _, outcome, first =
    Calls.run(ctx, require('manage.job_send'), 'operator', input.id, input.message, text, input.event)
  if outcome == 'different' then
    Calls.fail('MESSAGE_REFUSED the job already has this message: ' .. Text.line(first).ok)
  end
  Calls.show(ctx, input.id, outcome:find('^sent') and 'sent' or 'already sent')
  local awaited = outcome:match(' (.*)')
  Calls.show(ctx, 'warning', awaited and 'the job still waits for another message: ' .. awaited)
end

function Messages.waiting(ctx, input)
  if input.cursor and not input.cursor:find('^%d+:.') then
    Calls.fail_on_cursor()
  end
  local filters = cjson.encode({ status = 'delayed', inbox = input.message or '' })
  local script = require('queries.job_list_by_status')
  local _, cursor, rows = Calls.run(ctx, script, 'operator', '1', input.cursor or '', MAX_JOBS, filters, '')
  Calls.show(ctx, 'waiting', #rows .. ' shown')
  for _, row in ipairs(rows) do
    local job = Views.job(ctx, row[2][2])
    Calls.show(ctx, job.id .. ' ' .. job.kind, Text.describe_wait(ctx, job))
  end
  Calls.show_cursor(ctx, cursor)
end

return Messages
