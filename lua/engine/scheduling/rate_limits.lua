-- Rate limits per kind. The window slides: with `100/m`, at most 100 claims count in any 60 seconds.
-- The state is kept in these Redis keys:
--
--   rate_limits       a hash from each kind to its rate, such as `100/m` or `5/10s`
--   rate_log:<kind>   a sorted set of recent claims, each `<job ID> <fence>`, scored by time. It does not grow beyond
--                     the number of claims that the rate allows per period.
local Limits = require('limits')
local int = require('lib.codec').int

local call = redis.call
local UNIT_MS = { s = 1000, m = 60000, h = 3600000, d = 86400000 }
-- `charge` removes at most this many expired entries from a log at once. This is more than a call can add, so the log
-- shrinks after a rate is lowered.
local MAX_TRIMMED = 2 * Limits.chunk_jobs
local NONE = {}
local RateLimits = {}

-- Returns the rate limits by kind. They are read at most once per call.
function RateLimits.by_kind(ctx)
  if not (ctx.controls and ctx.controls.throttled) then
    return NONE
  end
  if ctx.controls.rates then
    return ctx.controls.rates
  end
  local rates = {}
  local fields = call('HGETALL', ctx.prefix .. 'rate_limits')
  for n = 1, #fields, 2 do
    local count, units, unit = fields[n + 1]:match('^([1-9]%d*)/(%d*)([smhd])$')
    if count then
      rates[fields[n]] = {
        text = fields[n + 1],
        count = tonumber(count),
        period_ms = (tonumber(units) or 1) * UNIT_MS[unit],
        log = ctx.prefix .. 'rate_log:' .. fields[n],
      }
    end
  end
  ctx.controls.rates = rates
  return rates
end

-- Returns how many more claims a kind's rate allows now.
function RateLimits.allowance(ctx, kind)
  local rate = RateLimits.by_kind(ctx)[kind]
  if not rate then
    return math.huge
  end
  rate.used = rate.used or call('ZCOUNT', rate.log, '(' .. int(ctx.now - rate.period_ms), '+inf')
  return rate.count - rate.used
end

-- If a kind has used up its rate, returns the time at which the next claim is allowed. Also returns the ID of the job
-- whose claim leaves the sliding window at that time.
function RateLimits.blocked_until(ctx, kind)
  if RateLimits.allowance(ctx, kind) > 0 then
    return nil
  end
  local rate = RateLimits.by_kind(ctx)[kind]
  local claim, at = unpack(call('ZRANGE', rate.log, int(-rate.count), int(-rate.count), 'WITHSCORES'))
  return at + rate.period_ms, claim:match('^%S*')
end

-- Counts `claims[first]` and all later claims against the kind's rate limit. Returns whether the kind has a rate limit.
function RateLimits.charge(ctx, kind, claims, first)
  local rate = RateLimits.by_kind(ctx)[kind]
  local entries = {}
  if not rate then
    return false
  end
  for n = first, #claims do
    entries[#entries + 1] = ctx.now_text
    entries[#entries + 1] = claims[n]:match('^%S+ %S+')
  end
  local aged = call('ZCOUNT', rate.log, '-inf', int(ctx.now - rate.period_ms))
  if aged > 0 then
    call('ZREMRANGEBYRANK', rate.log, '0', int(math.min(aged, MAX_TRIMMED) - 1))
  end
  call('ZADD', rate.log, unpack(entries))
  rate.used = nil
  return true
end

-- Stops counting a job's current claim. Returns whether the kind has a rate limit.
function RateLimits.refund(ctx, job)
  local rate = RateLimits.by_kind(ctx)[job.kind]
  if not rate then
    return false
  end
  call('ZREM', rate.log, job.id .. ' ' .. job.fence)
  rate.used = nil
  return true
end

return RateLimits
