-- The redis-cli command that sends a message to a job.
local Calls = require('cli.calls')
local Limits = require('limits')
local Text = require('cli.text')

local LITERALS = { ['true'] = true, ['false'] = true, null = true }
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
  local text = input.json or 'null'
  if not is_json(text) then
    Calls.fail([[ERR the value must be JSON on one line, such as '{"by": "ada"}' or '"yes"']])
  end
  Calls.allow_writes(ctx)
  local _, outcome, first = Calls.run(ctx, require('manage.job_send'), 'operator', input.id, input.message, text)
  if outcome == 'different' then
    Calls.fail('MESSAGE_REFUSED the job already has this message: ' .. Text.line(first).ok)
  end
  Calls.show(ctx, input.id, outcome == 'sent' and 'sent' or 'already sent')
end

return Messages
