-- Limits the rate at which a kind's jobs are claimed. The window slides: with `100/m`, at most 100 claims count in any
-- 60 seconds.
--
-- A kind can have one rate for all its jobs, and one that each customer gets. A customer is a project, or a group. In
-- the second case, a project's jobs without a group are one more customer. rate_waits.lua keeps a customer at its limit
-- out of the way of the others.
--
-- The hash `rate_limits` maps a kind to its rates, such as `5/10s`, `100/m per group` or `5/s, 100/m per project`.
-- A log is a sorted set of recent claims, each `<job ID> <fence>`, scored by time. It does not grow beyond the number
-- of claims that its rate allows per period. A customer's log expires one period after its last claim.
--
--   rate_log:<kind>                            the log of a kind
--   customer_claims:<project>:<kind>           the log of a project
--   customer_claims:<project>:<kind>:<group>   the log of a group. `<group>` is empty for the jobs without one
local Codec = require('lib.codec')
local Limits = require('limits')

local call = redis.call
local int = Codec.int
local UNIT_MS = { s = 1000, m = 60000, h = 3600000, d = 86400000 }
-- `append` removes at most this many expired entries from a log at once. This is more than a call can add, so the log
-- shrinks after a rate is lowered.
local MAX_TRIMMED = 2 * Limits.chunk_jobs
local NONE = {}
local RateLimits = {}

-- Returns the rate for all jobs and the rate for each customer that a value of `rate_limits` names. Each is nil or has
-- `text`, `count`, `period_ms` and `per`, which is 'kind', 'group' or 'project'.
function RateLimits.parse(value)
  local rates = {}
  for text in value:gmatch('%d[^,]*') do
    local count, units, unit = text:match('^([1-9]%d*)/(%d*)([smhd])')
    local per = text:match(' per (%l+)$')
    rates[per and 'customer' or 'kind'] = count
      and {
        text = text,
        count = tonumber(count),
        period_ms = (tonumber(units) or 1) * UNIT_MS[unit],
        per = per or 'kind',
      }
  end
  return rates.kind, rates.customer
end

-- Returns the tables `texts`, `overall` and `customers`, each by kind. They are read at most once per call.
local function read(ctx)
  if ctx.controls.rates then
    return ctx.controls.rates
  end
  local rates = { texts = {}, overall = {}, customers = {} }
  local fields = call('HGETALL', ctx.prefix .. 'rate_limits')
  for n = 1, #fields, 2 do
    local kind = fields[n]
    local overall, customer = RateLimits.parse(fields[n + 1])
    if overall then
      overall.key = ctx.prefix .. 'rate_log:' .. kind
    end
    rates.texts[kind] = fields[n + 1]
    rates.overall[kind] = overall
    rates.customers[kind] = customer
  end
  ctx.controls.rates = rates
  return rates
end

-- Returns, by kind, the rates that apply to all of a kind's jobs. Each also serves as the table of its log.
function RateLimits.by_kind(ctx)
  return ctx.controls and ctx.controls.throttled and read(ctx).overall or NONE
end

-- Returns a kind's rate for each customer, if it has one.
function RateLimits.per_customer(ctx, kind)
  return ctx.controls and ctx.controls.throttled and read(ctx).customers[kind]
end

-- Returns a kind's rates as text, or ''.
function RateLimits.describe(ctx, kind)
  return ctx.controls and ctx.controls.throttled and read(ctx).texts[kind] or ''
end

-- The next four functions take the table of a log: its `key`, the `count` and `period_ms` of its rate, and `used`, a
-- cache of the number of claims in the window. A false `log` stands for no limit.

local function allowance(ctx, log)
  if not log then
    return math.huge
  end
  log.used = log.used or call('ZCOUNT', log.key, '(' .. int(ctx.now - log.period_ms), '+inf')
  return log.count - log.used
end

local function blocked_until(ctx, log)
  if allowance(ctx, log) > 0 then
    return nil
  end
  local claim, at = unpack(call('ZRANGE', log.key, int(-log.count), int(-log.count), 'WITHSCORES'))
  return at + log.period_ms, claim:match('^%S*')
end

local function append(ctx, log, claims, first)
  if not log then
    return false
  end
  local entries = {}
  for n = first, #claims do
    entries[#entries + 1] = ctx.now_text
    entries[#entries + 1] = claims[n]:match('^%S+ %S+')
  end
  local aged = call('ZCOUNT', log.key, '-inf', int(ctx.now - log.period_ms))
  if aged > 0 then
    call('ZREMRANGEBYRANK', log.key, '0', int(math.min(aged, MAX_TRIMMED) - 1))
  end
  call('ZADD', log.key, unpack(entries))
  log.used = nil
  return true
end

local function remove(log, job)
  if not log then
    return false
  end
  call('ZREM', log.key, job.id .. ' ' .. job.fence)
  log.used = nil
  return true
end

-- Returns how many more claims a kind's rate allows now.
function RateLimits.allowance(ctx, kind)
  return allowance(ctx, RateLimits.by_kind(ctx)[kind])
end

-- If a kind has used up its rate, returns the time at which the next claim is allowed. Also returns the ID of the job
-- whose claim leaves the sliding window at that time.
function RateLimits.blocked_until(ctx, kind)
  return blocked_until(ctx, RateLimits.by_kind(ctx)[kind])
end

-- Counts `claims[first]` and all later claims against the kind's rate limit. Returns whether the kind has a rate limit.
function RateLimits.charge(ctx, kind, claims, first)
  return append(ctx, RateLimits.by_kind(ctx)[kind], claims, first)
end

-- Stops counting a job's current claim. Returns whether the kind has a rate limit.
function RateLimits.refund(ctx, job)
  return remove(RateLimits.by_kind(ctx)[job.kind], job)
end

-- Returns the log of the customer that has the jobs of this queue and group. `group` is falsy for jobs without one.
local function customer_log(ctx, queue, group)
  local rate = RateLimits.per_customer(ctx, queue.kind)
  if not rate then
    return nil
  end
  local key = ctx.prefix .. 'customer_claims:' .. Codec.escape(queue.project) .. ':' .. Codec.escape(queue.kind)
  if rate.per == 'group' then
    key = key .. ':' .. (group or '')
  end
  rate.logs = rate.logs or {}
  rate.logs[key] = rate.logs[key] or { key = key, count = rate.count, period_ms = rate.period_ms }
  return rate.logs[key]
end

-- The next four functions do for a customer what the four above do for a kind.

function RateLimits.customer_allowance(ctx, queue, group)
  return allowance(ctx, customer_log(ctx, queue, group))
end

function RateLimits.customer_blocked_until(ctx, queue, group)
  return (blocked_until(ctx, customer_log(ctx, queue, group)))
end

function RateLimits.charge_customer(ctx, queue, group, claims, first)
  local log = customer_log(ctx, queue, group)
  if append(ctx, log, claims, first) then
    call('PEXPIRE', log.key, int(log.period_ms))
  end
end

function RateLimits.refund_customer(ctx, job)
  return remove(customer_log(ctx, job, job.group), job)
end

return RateLimits
