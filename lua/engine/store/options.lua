-- Decodes and validates the optional arguments of one job or outcome in a chunk. They arrive as a JSON object, or as ''
-- if there are none, which saves decoding.
local JobOptions = require('job_options')
local Limits = require('limits')

local MAX_DELAY_MS = Limits.delay * 1000
local BYTES_PER_CHARACTER = 4
local MAX_TRACE_BYTES = 1024
-- Validation rules for the arguments that are not job options. As in JobOptions.RULES, each rule is a measure, a
-- minimum and a maximum. The measure 'bytes' limits a string's length, and 'number' limits an integer's value.
local OTHER_RULES = {
  lane_id = { 'bytes', 1, Limits.link * BYTES_PER_CHARACTER },
  fill = { 'bytes', 1, 160 }, -- see filling.lua
  claim = { 'bytes', 1, 160 }, -- likewise
  project = { 'bytes', 1, Limits.project * BYTES_PER_CHARACTER },
  reason = { 'bytes', 1, Limits.reason * BYTES_PER_CHARACTER },
  error = { 'bytes', 0, Limits.error },
  result = { 'bytes', 0, Limits.result },
  group_delay_ms = { 'number', 0, MAX_DELAY_MS },
  started = { 'number', 1, 1 },
  keep_place = { 'number', 1, 1 },
  waiting_for = { 'bytes', 1, Limits.value_name * BYTES_PER_CHARACTER },
  unless_waiting = { 'number', 1, 1 },
}
local Options = { NONE = {} }

-- Whether `value` is a whole number from `minimum` to `maximum`. Nil and false count as out of range.
function Options.in_range(value, minimum, maximum)
  return value and value >= minimum and value <= maximum and value % 1 == 0
end

-- Whether a value is a URL-encoded trace context. It must have no spaces or commas, which separate the parts of a
-- claim's reply.
function Options.is_trace(value)
  return type(value) == 'string' and #value <= MAX_TRACE_BYTES and value:find('^[%w%%&=+._~-]+$')
end

local function is_valid(name, value)
  if name == 'trace' then
    return Options.is_trace(value)
  end
  local rule = JobOptions.RULES[name] or OTHER_RULES[name]
  if not rule then
    return false
  end
  local measure, minimum, maximum = unpack(rule)
  if measure == 'number' then
    return type(value) == 'number' and Options.in_range(value, minimum, maximum)
  end
  if type(value) ~= 'string' then
    return false
  end
  if measure == 'bytes' then
    return Options.in_range(#value, minimum, maximum)
  end
  local _, ids = value:gsub('%S+', '')
  return Options.in_range(ids, minimum, maximum)
end

-- Returns the options, with `due_at` set if there is a delay, or nil and an error.
function Options.decode(ctx, text)
  if text == '' then
    return Options.NONE
  end
  local ok, options = pcall(cjson.decode, text)
  if not ok or type(options) ~= 'table' then
    return nil, 'INVALID_ARGUMENT options'
  end
  for name, value in pairs(options) do
    if not is_valid(name, value) then
      return nil, 'INVALID_ARGUMENT options'
    end
  end
  options.due_at = options.run_at_ms or options.delay_ms and ctx.now + options.delay_ms
  if options.due_at and options.due_at > ctx.now + MAX_DELAY_MS then
    return nil, 'INVALID_ARGUMENT run_at'
  end
  return options
end

return Options
