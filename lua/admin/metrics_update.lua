-- Adds the next events to the job metrics. The totals and their position in the history change together, so each
-- event is counted once however many servers do this.
--
-- `metrics` has `cursor`, `counted_until` and, per kind, `kind:<kind>`: a JSON object of totals named `<outcome>`,
-- `<histogram> <bucket's upper bound>` and `<histogram> sum`.
-- Flags:     allow-oom
-- Arguments: 'operator', then the upper bounds of the histogram buckets in ms, ascending
-- Reply:     effect; 1 if there may be more events
-- Cost:      O(log N) for each of at most MAX_EVENTS
-- Retry:     counts further events
local Events = require('lib.events')
local History = require('lib.history')
local Script = require('lib.script')
local int = require('lib.codec').int
local call = redis.call
local MAX_EVENTS, MAX_INITIAL_EVENTS, MAX_KINDS, IDLE_MS = 200, 100000, 50, 86400000
local OUTCOMES = {
  ['job.completed'] = 'completed', ['job.failed'] = 'failed', ['job.released'] = 'released',
  ['job.deferred'] = 'deferred', ['job.reclaimed'] = 'expired',
}

-- Returns the totals that a kind's events go to. The kind of a pruned job is unknown.
local function totals_for(step, kind)
  local field = 'kind:' .. (kind or 'other')
  if not step.totals[field] then
    local stored = call('HGET', step.key, field)
    if not stored then
      if kind and step.kinds >= MAX_KINDS then return totals_for(step, nil) end
      step.kinds = step.kinds + 1
    end
    step.totals[field] = stored and cjson.decode(stored) or {}
  end
  return step.totals[field]
end

local function add(totals, name, amount) totals[name] = (totals[name] or 0) + amount end

local function observe(step, totals, histogram, ms)
  local n = 1
  while step.bounds[n] and ms > step.bounds[n] do n = n + 1 end
  add(totals, histogram .. ' ' .. (step.labels[n] or 'inf'), 1)
  add(totals, histogram .. ' sum', math.max(0, ms))
end

-- A job's `ready_at` lasts only until it returns to the queue. For earlier attempts, the previous event must do.
local function claimable_since(claim, previous, ready_at)
  if ready_at and ready_at <= claim.at then return ready_at end
  return math.max(previous.at, tonumber(History.field(previous, 'due_at') or 0) or 0)
end

-- A short job's claim and outcome usually fall in the same step, and share one read.
local function read_job(ctx, step, job_id)
  step.jobs[job_id] = step.jobs[job_id]
    or redis.pcall('HMGET', ctx.prefix .. 'job:' .. job_id, 'kind', 'ready_at', 'cancelled')
  return unpack(step.jobs[job_id])
end

local function count(ctx, step, event)
  local kind, ready_at, cancelled = read_job(ctx, step, event.entity_id)
  local totals, outcome = totals_for(step, kind), OUTCOMES[event.name]
  local previous = step.events[event.prev] or History.get(ctx, event.prev)
  if previous and not outcome then
    observe(step, totals, 'wait', event.at - claimable_since(event, previous, tonumber(ready_at)))
  elseif previous and outcome ~= 'expired' then
    local by_owner = previous.name == 'job.claimed' and previous.caller:match('[^\t]*') == event.caller:match('[^\t]*')
    if outcome == 'failed' and (cancelled or not by_owner) then
      outcome = 'cancelled'
    elseif by_owner and outcome ~= 'deferred' then
      observe(step, totals, 'run', event.at - previous.at)
    end
  end
  if outcome then add(totals, outcome, 1) end
end

-- Returns the number of kinds that have totals. At the limit, those that are no longer used make room.
local function trim_kinds(ctx, key)
  local kinds = math.max(0, call('HLEN', key) - 2)
  local fields = kinds >= MAX_KINDS and call('HGETALL', key) or {}
  for n = 1, #fields, 2 do
    local used_at = tonumber(fields[n + 1]:match('"used_at": ?"(%d+)'))
    if used_at and used_at < ctx.now - IDLE_MS then kinds = kinds - call('HDEL', key, fields[n]) end
  end
  return kinds
end

return Script.operator(function(ctx, _, ...)
  local key, newest = ctx.prefix .. 'metrics', tonumber(Events.newest(ctx))
  if newest == 0 then return { 'unchanged', 0 } end
  local step = { key = key, labels = { ... }, bounds = {}, totals = {}, events = {}, jobs = {} }
  step.kinds = trim_kinds(ctx, key)
  for n, bound in ipairs(step.labels) do step.bounds[n] = tonumber(bound) end
  local cursor = tonumber(call('HGET', key, 'cursor')) or math.max(0, newest - MAX_INITIAL_EVENTS)
  for _, entry in ipairs(call('XRANGE', ctx.history_key, '0-' .. int(cursor + 1), '+', 'COUNT', MAX_EVENTS)) do
    local event = History.parse(entry)
    if OUTCOMES[event.name] or event.name == 'job.claimed' then count(ctx, step, event) end
    cursor, step.events[event.number] = event.number, event
  end
  for field, totals in pairs(step.totals) do
    totals.used_at = ctx.now_text
    call('HSET', key, field, cjson.encode(totals))
  end
  local more = cursor < newest
  call('HSET', key, 'cursor', int(cursor), 'counted_until', more and int(step.events[cursor].at) or ctx.now_text)
  call('PEXPIRE', key, IDLE_MS)
  return { 'unchanged', more and 1 or 0 } -- the events can be counted again if this is lost
end, { guard_key = 'metrics', while_paused = true })
