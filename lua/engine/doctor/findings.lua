-- Compares stored entries with their expected values for checks.lua, and corrects them if ctx.repair is set.
local Events = require('lib.events')
local int = require('lib.codec').int

local call = redis.call
local Findings = {
  ZSET = {
    read = 'ZSCORE',
    remove = 'ZREM',
    write = function(member, score)
      return 'ZADD', score, member
    end,
  },
  HASH = {
    read = 'HGET',
    remove = 'HDEL',
    write = function(field, value)
      return 'HSET', field, value
    end,
  },
  SET = {
    read = 'SISMEMBER',
    remove = 'SREM',
    write = function(member)
      return 'SADD', member
    end,
  },
}

-- Calls `body` and returns its result, or -1 if it raises WRONGTYPE. That error is ignored here, because a separate
-- check reports keys of the wrong type.
function Findings.try(body, ...)
  local ok, result = pcall(body, ...)
  if ok then
    return result
  end
  if not tostring(type(result) == 'table' and result.err or result):find('WRONGTYPE') then
    error(result, 0)
  end
  return -1
end

-- Adds a finding: code, key, message, and the command and arguments that fix it, if there is a fix. During a repair,
-- also runs that command.
function Findings.report(ctx, code, key, message, command, ...)
  ctx.findings[#ctx.findings + 1] = { code, key:sub(#ctx.prefix + 1), message, command, ... }
  if not (ctx.repair and command) then
    return
  end
  call(command, key, ...)
  ctx.fixed = true
end

-- Reports a finding unless `member` of the collection at `key` has `value`. Pass text or a whole number as `value`, or
-- false if the member must not exist. For a plain set, pass 1 if the member must exist.
function Findings.expect(ctx, collection, key, member, value)
  local actual = call(collection.read, key, member)
  local entry = "entry '" .. member .. "'"
  if collection == Findings.SET and actual == 0 then
    actual = false
  end
  if not value then
    if actual then
      Findings.report(ctx, 'index_stale', key, entry .. ' should not exist', collection.remove, member)
    end
    return
  end
  local text = type(value) == 'number' and int(value) or value
  if not actual then
    Findings.report(ctx, 'index_missing', key, entry .. ' is missing', collection.write(member, text))
  elseif actual ~= text and (collection == Findings.HASH or tonumber(actual) ~= value) then
    local message = entry .. ' is ' .. actual .. ', expected ' .. text
    Findings.report(ctx, 'index_mismatch', key, message, collection.write(member, text))
  end
end

-- Like `expect`, but also accepts a stored number that is lower than `value`. If `value` is nil, the member must not
-- exist.
function Findings.expect_bound(ctx, collection, key, member, value)
  local bound = tonumber(call(collection.read, key, member))
  if not (bound and value and bound <= value) then
    Findings.expect(ctx, collection, key, member, value)
  end
end

-- Reports a finding unless new jobs would be queued behind `position`. A new job's position is based on the newest
-- event number plus the profile's `offset` (see queues.lua), so a repair raises `offset`.
function Findings.expect_position(ctx, position)
  local offset = position - Events.newest(ctx)
  if ctx.offset >= offset then
    return
  end
  Findings.report(ctx, 'counter_mismatch', ctx.profile_key, 'offset is too low', 'HSET', 'offset', int(offset))
  if ctx.repair then
    ctx.offset = offset
  end
end

return Findings
