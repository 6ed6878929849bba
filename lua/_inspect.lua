-- Bounded reads of any key, for the consistency checks. A read is encoded as its argument count, the command, the key
-- without the profile's prefix, and the arguments. A key of the wrong type yields -1.
local function full_key(name) return P .. name end

local READS = {
  HGET = { 'hash', function(key, first) return redis.call('HGET', key, ARGV[first]) end },
  HMGET = { 'hash', function(key, first, last) return redis.call('HMGET', key, unpack(ARGV, first, last)) end },
  HGETALL = { 'hash', function(key)
    if redis.call('HLEN', key) > 10000 then return 'too many' end
    return redis.call('HGETALL', full_key(key:sub(#P + 1)))
  end },
  HLEN = { 'hash', function(key) return redis.call('HLEN', key) end },
  ZSCORE = { 'zset', function(key, first) return redis.call('ZSCORE', key, ARGV[first]) end },
  ZCARD = { 'zset', function(key) return redis.call('ZCARD', key) end },
  FIRST = { 'zset', function(key) return redis.call('ZRANGE', key, 0, 0, 'WITHSCORES') end },
  LAST = { 'zset', function(key) return redis.call('ZRANGE', key, -1, -1, 'WITHSCORES') end },
  GET = { 'string', function(key) return redis.call('GET', key) end },
  STRLEN = { 'string', function(key) return redis.call('STRLEN', key) end },
  EVENT = { 'stream', function(key, first)
    return is_number(ARGV[first]) and redis.call('XRANGE', key, ARGV[first] .. '-0', ARGV[first] .. '-0') or {}
  end },
  RUN = { 'stream', function(key, first) -- enough events, backwards from a number, to cover one run
    local from = ARGV[first]
    return (from == '+' or is_number(from)) and redis.call('XREVRANGE', key, from, '-', 'COUNT', 200) or {}
  end },
  OLDEST = { 'stream', function(key) return redis.call('XRANGE', key, '-', '+', 'COUNT', 1) end },
  TYPE = { nil, function(key) return redis.call('TYPE', key).ok end },
  EXPIRES = { nil, function(key)
    local left = redis.call('PTTL', key)
    return left >= 0 and 'yes' or left == -1 and 'no' or 'gone'
  end },
}

-- Run the read that starts at ARGV[n]. Return its value and the index of the next argument.
local function inspect(n)
  local last, read, key = n + 2 + tonumber(ARGV[n]), READS[ARGV[n + 1]], full_key(ARGV[n + 2])
  local of = read[1] and redis.call('TYPE', key).ok or 'none'
  if of ~= 'none' and of ~= read[1] then return -1, last + 1 end
  return read[2](key, n + 3, last), last + 1
end
