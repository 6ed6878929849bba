-- Sums up a range of events, or an evenly spread sample if there are more than MAX_EVENTS.
-- Flags:     no-writes
-- Arguments: the first event number, the number after the last
-- Reply:     the values of TOTALS; empty without star scope
-- Cost:      O(log N) per event
local History = require('lib.history')
local Script = require('lib.script')
local int = require('lib.codec').int
local MAX_EVENTS, BLOCK_SIZE, GOLDEN_RATIO = 500, 20, 0.6180339887
local TOTALS =
  { 'events', 'job.created', 'job.claimed', 'job.completed', 'job.failed', 'waits', 'wait_ms', 'runs', 'run_ms' }
local ENDS = { ['job.claimed'] = 'wait', ['job.completed'] = 'run', ['job.failed'] = 'run' }
local STARTS = {
  ['job.created'] = 'wait', ['job.released'] = 'wait', ['job.deferred'] = 'wait', ['job.requeued'] = 'wait',
  ['job.expedited'] = 'wait', ['job.claimed'] = 'run',
}

local function add(totals, name, amount) totals[name] = (totals[name] or 0) + amount end

local function count(ctx, totals, cache, event)
  cache[event.number] = event
  add(totals, 'events', 1)
  add(totals, event.name, 1)
  local phase = ENDS[event.name]
  local previous = phase and (cache[event.prev] or History.get(ctx, event.prev))
  if previous and STARTS[previous.name] == phase then
    add(totals, phase .. 's', 1)
    add(totals, phase .. '_ms', event.at - previous.at)
  end
end

return Script.query(function(ctx, from, to)
  if not ctx.star then return {} end
  local totals, cache, reply = {}, {}, {}
  local blocks = math.ceil(math.min(MAX_EVENTS, to - from) / BLOCK_SIZE)
  local stride = math.max(BLOCK_SIZE, (to - from) / blocks)
  for n = 0, blocks - 1 do
    -- Irregular offsets, because a fixed stride could fall in step with a periodic workload.
    local first = from + math.floor(n * stride + n * GOLDEN_RATIO % 1 * (stride - BLOCK_SIZE))
    local last = math.min(first + BLOCK_SIZE, tonumber(to)) - 1
    for _, entry in ipairs(redis.call('XRANGE', ctx.history_key, '0-' .. int(first), '0-' .. int(last))) do
      count(ctx, totals, cache, History.parse(entry))
    end
  end
  for n, name in ipairs(TOTALS) do reply[n] = totals[name] or 0 end
  return reply
end)
