-- The server's memory. A server that hides it, for example by denying INFO, counts as one without a limit.
local Limits = require('limits')

local EMPTY_SERVER_BYTES = 2 ^ 20
local Memory = {}

local function parse(info, field)
  -- A plain search costs far less than matching a pattern at every position.
  local _, colon = info:find('\n' .. field .. ':', 1, true)
  if not colon then
    return 0
  end
  return tonumber(info:match('^%d+', colon + 1)) or 0
end

-- Returns `maximum`, which is `maxmemory` or 0, and `used`, the bytes that count against it. A call asks only once.
function Memory.read(ctx)
  if not ctx.memory then
    local info = redis.pcall('INFO', 'memory')
    if type(info) ~= 'string' then
      info = ''
    end
    ctx.memory = {
      maximum = parse(info, 'maxmemory'),
      used = parse(info, 'used_memory') - parse(info, 'mem_not_counted_for_evict'),
    }
  end
  return ctx.memory
end

-- Whether the server uses more than a share of its `maxmemory`, such as 0.75.
function Memory.is_above(ctx, share)
  local memory = Memory.read(ctx)
  return memory.maximum > 0 and memory.used > share * memory.maximum
end

-- Returns the default of a retention limit on this server. Counts and sizes are meant for 1 GiB, and shrink with a
-- smaller `maxmemory`: at 256 MiB, `keep_jobs` is 25,000 instead of 100,000. Ages never change.
function Memory.default_limit(ctx, name)
  local maximum = Memory.read(ctx).maximum
  if maximum == 0 or maximum >= Limits.retention_memory or name:find('_seconds$') then
    return Limits[name]
  end
  -- No deletion could meet a `maxmemory` below the size of an empty server.
  local share = math.max(maximum, EMPTY_SERVER_BYTES) / Limits.retention_memory
  return math.ceil(Limits[name] * share)
end

return Memory
