-- Runs reads and checks (see checks.lua) on one snapshot, for doctor. Operators only.
-- Flags:     no-writes
-- Arguments: one JSON array per request: either [check name, arguments...], or [a Redis command in READS, key without
--            the profile's prefix, arguments...]
-- Reply:     per request: the check's findings or the command's reply, or -1 if a key has the wrong type
-- Errors:    DENIED
-- Cost:      O(log N) per read, O(fields) for a hash; a check may make many reads
local Checks = require('engine.doctor.checks')
local Findings = require('engine.doctor.findings')
local Script = require('entry.script')

local READS = {
  EXISTS = 1,
  GET = 1,
  HGET = 1,
  HGETALL = 1,
  HMGET = 1,
  XRANGE = 1,
  XREVRANGE = 1,
  ZCARD = 1,
  ZSCORE = 1,
}

local function run(ctx, name, key, ...)
  if READS[name] then
    return redis.call(name, ctx.prefix .. key, ...)
  end
  ctx.findings = {}
  Checks[name](ctx, key, ...)
  return ctx.findings
end

return Script.query(function(ctx, ...)
  if not ctx.operator then
    return nil, 'DENIED'
  end
  local values = {}
  for n, request in ipairs({ ... }) do
    values[n] = Findings.try(run, ctx, unpack(cjson.decode(request))) or false
  end
  return values
end)
