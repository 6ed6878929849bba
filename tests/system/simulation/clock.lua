-- Replaces lib/clock.lua. Keys expire by the fake clock too, so a run does not depend on how long it takes.
local REAL_TTL_MS = '86400000'
local Clock = {}
local now, deadlines, counter

function Clock.now(prefix)
  now = tonumber(redis.call('GET', prefix .. 'test-clock'))
  deadlines = 'test-deadlines:' .. prefix
  counter = redis.call('EXISTS', prefix .. 'test-commands') == 1 and prefix .. 'test-commands'
  for _, key in ipairs(redis.call('ZRANGE', deadlines, '-inf', now - 1, 'BYSCORE')) do
    -- A read-only script may not delete, and leaves that to the next call.
    redis.pcall('DEL', key)
    redis.pcall('ZREM', deadlines, key)
  end
  return now
end

-- Takes the place of redis.pcall. Commands are counted in the key `test-commands` while it exists.
function Clock.pcall(...)
  if counter then
    redis.call('INCR', counter)
  end
  return redis.pcall(...)
end

-- Takes the place of redis.call, to set a time to live or make a random choice.
function Clock.call(command, key, ...)
  if counter then
    redis.call('INCR', counter)
  end
  if command == 'PEXPIRE' then
    redis.call('ZADD', deadlines, now + ..., key)
    return redis.call(command, key, REAL_TTL_MS)
  elseif command == 'SET' and select(2, ...) == 'PX' then
    local value, _, ttl_ms = ...
    redis.call('ZADD', deadlines, now + ttl_ms, key)
    return redis.call(command, key, value, 'PX', REAL_TTL_MS)
  elseif command == 'HRANDFIELD' and select(2, ...) == 'WITHVALUES' then
    return { unpack(redis.call('HGETALL', key), 1, 2 * ...) }
  end
  return redis.call(command, key, ...)
end

return Clock
