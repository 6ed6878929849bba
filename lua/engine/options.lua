-- The optional arguments of one item in a batch: a JSON object, or '' for none, so that plain jobs pay nothing.
local Limits = require('limits')
local MAX_DELAY_MS = Limits.delay * 1000
local BYTES_PER_CHARACTER = 4
local MAX_TRACE_BYTES = 1024
local RANGES = {
  priority = { -Limits.priority, Limits.priority },
  delay_ms = { 0, MAX_DELAY_MS },
  group_delay_ms = { 0, MAX_DELAY_MS },
  run_at_ms = { 0, 2 ^ 53 },
  max_attempts = { 1, Limits.attempts },
  group_limit = { 1, Limits.group_limit },
}
local LENGTHS = {
  lane_id = Limits.link, project = Limits.project, group = Limits.group, reason = Limits.reason,
  unique_key = Limits.unique_key,
}
local Options = { NONE = {} }

-- Whether a number is whole and in a range. Accepts false for a number that could not be parsed.
function Options.in_range(value, minimum, maximum)
  return value and value >= minimum and value <= maximum and value % 1 == 0
end

-- Whether a value is a URL-encoded trace context, which has none of the separators in a list of claims.
function Options.is_trace(value)
  return type(value) == 'string' and #value <= MAX_TRACE_BYTES and value:find('^[%w%%&=+._~-]+$')
end

local function is_valid(name, value)
  if name == 'trace' then return Options.is_trace(value) end
  if RANGES[name] then return type(value) == 'number' and Options.in_range(value, unpack(RANGES[name])) end
  if name == 'after' then return type(value) == 'string' and select(2, value:gsub('%S+', '')) <= Limits.after end
  if name == 'error' or name == 'result' then return type(value) == 'string' and #value <= Limits[name] end
  return LENGTHS[name] and type(value) == 'string' and #value > 0 and #value <= LENGTHS[name] * BYTES_PER_CHARACTER
end

-- Returns the options, with `due_at` set if there is a delay, or nil and an error.
function Options.decode(ctx, text)
  if text == '' then return Options.NONE end
  local ok, options = pcall(cjson.decode, text)
  if not ok or type(options) ~= 'table' then return nil, 'INVALID_ARGUMENT options' end
  for name, value in pairs(options) do
    if not is_valid(name, value) then return nil, 'INVALID_ARGUMENT options' end
  end
  options.due_at = options.run_at_ms or options.delay_ms and ctx.now + options.delay_ms
  if options.due_at and options.due_at > ctx.now + MAX_DELAY_MS then return nil, 'INVALID_ARGUMENT run_at' end
  return options
end

return Options
