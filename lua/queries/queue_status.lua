-- Counts the jobs in one page of the caller's queues.
-- Flags:     no-writes
-- Arguments: cursor
-- Reply:     time, next cursor ('' at the end), number of damaged jobs (-1 without the wildcard grant), and a list
--            with one row per queue. Each row has:
--              the queue's counts (see stats.lua)
--              the kind's concurrency limit, or 0 for none
--              1 if the kind is paused, or else 0
--              1 if any pause keeps the caller from claiming from the queue, or else 0
--              the kind's rate limits, or '' for none
-- Cost:      O(grants), and O(log N) per queue
local Blockers = require('engine.views.blockers')
local Controls = require('engine.scheduling.controls')
local RateLimits = require('engine.scheduling.rate_limits')
local Script = require('entry.script')
local Stats = require('engine.views.stats')

local call = redis.call

return Script.query(function(ctx, cursor)
  local queues, next_cursor = Stats.queues(ctx, cursor)
  local rows = {}
  for n, queue in ipairs(queues) do
    local limit = Controls.limit(ctx, queue.kind)
    local paused = limit == 0
    if paused then
      limit = tonumber(call('HGET', ctx.prefix .. 'kind:' .. queue.kind, 'limit'))
    end
    local stopped = Blockers.controls(ctx, queue)[1]
    local rates = RateLimits.describe(ctx, queue.kind)
    rows[n] = { Stats.count(ctx, queue), limit or 0, paused and 1 or 0, stopped and 1 or 0, rates }
  end
  return { ctx.now_text, next_cursor, ctx.has_wildcard and call('ZCARD', ctx.prefix .. 'damaged') or -1, rows }
end)
