-- Reads the Redis server's memory usage and limit. If they cannot be read, for example because INFO is denied, the
-- server is treated as having no limit.
local Limits = require('limits')

local EMPTY_SERVER_BYTES = 2 ^ 20
local Memory = {}

-- Every share of `maxmemory` above which the queue changes what it does. At 1, Redis itself refuses ordinary creates.
--
-- Below 1, the queue gives up what is only useful, the least useful first, so that Redis does not become full.
--
-- Above 1, only finishing jobs frees memory, and a job may have to write in order to finish. So the further some work
-- has got, the longer it may write: each share leaves room for the work that the lower ones have let begin.
Memory.SHARES = {
  completed_jobs = 0.5, -- retention keeps only its minimum of completed jobs
  failed_jobs = 0.6, -- likewise for failed jobs, and it keeps no results for a follow-up that has failed
  tracebacks = 0.75, -- errors lose their detail, which the worker's log still has. `NOT_STORED` quotes this share
  -- A failed or cancelled job no longer holds its batch's results. They go last, because one failed job of a batch
  -- fails its filler, and a retry should not have to repeat all the others.
  filler_results = 0.9,
  -- A job cannot take its first value. This is over 1, because a backlog that has filled Redis must be able to start.
  first_value = 1.05,
  filling = 1.08, -- a job cannot add to its batch. The jobs that have begun stop here, to leave room for their results
  large_results = 1.1, -- a job completes without a large result
  child_first_value = 1.2, -- in place of `first_value`, for a job in a filler's batch, whose work has begun
  values = 1.25, -- values cannot grow. This comes last, because it loses a step that has already run
}

local function read_field(info, field)
  -- Find the field with a plain-text search, which is much faster than a Lua pattern.
  local _, colon = info:find('\n' .. field .. ':', 1, true)
  return colon and info:match('^[%w-]+', colon + 1) or ''
end

local function parse(info, field)
  return tonumber(read_field(info, field)) or 0
end

-- Returns a table with `maximum` (`maxmemory`, or 0 for no limit), `used` (the bytes that count against the limit) and
-- `policy`. The table is cached in `ctx`, so this runs INFO only once per script call.
function Memory.read(ctx)
  if not ctx.memory then
    local info = redis.pcall('INFO', 'memory')
    if type(info) ~= 'string' then
      info = ''
    end
    ctx.memory = {
      maximum = parse(info, 'maxmemory'),
      used = parse(info, 'used_memory') - parse(info, 'mem_not_counted_for_evict'),
      policy = read_field(info, 'maxmemory_policy'),
    }
  end
  return ctx.memory
end

-- Whether the server uses more than a share of its `maxmemory`, such as one of `SHARES`.
function Memory.is_above(ctx, share)
  local memory = Memory.read(ctx)
  return memory.maximum > 0 and memory.used > share * memory.maximum
end

-- Returns the default of a retention limit on this server. Limits on counts and sizes are scaled down if `maxmemory` is
-- below 1 GiB: at 256 MiB, `keep_jobs` is 25,000 instead of 100,000. Limits on age are not scaled.
function Memory.default_limit(ctx, name)
  local maximum = Memory.read(ctx).maximum
  if maximum == 0 or maximum >= Limits.retention_memory or name:find('_seconds$') then
    return Limits[name]
  end
  -- Stop scaling down at the memory that an empty server uses. Deleting more data could not bring usage below that.
  local share = math.max(maximum, EMPTY_SERVER_BYTES) / Limits.retention_memory
  return math.ceil(Limits[name] * share)
end

return Memory
