-- Runs one step of retention.lua, for `shampoo prune` and for profiles that nobody writes to. It first fails
-- some overdue jobs, for which nothing else may be running either.
-- Flags:     allow-oom
-- Arguments: none
-- Reply:     'unchanged', because a later step repeats a lost one; the numbers of jobs and events deleted;
--            'more', 'done', 'suspended' (by `shampoo doctor`) or 'failed'; the error of a failed step
-- Cost:      one step of retention.lua, and one of cascade.lua if jobs are overdue
-- Retry:     runs the next step
local Cascade = require('engine.lifecycle.cascade')
local Index = require('engine.lifecycle.index')
local Retention = require('engine.lifecycle.retention')
local Script = require('entry.script')

local function describe(ctx, result)
  if result.error then
    return 'failed'
  end
  if result.suspended then
    return 'suspended'
  end
  return (result.more or ctx.next_deadline <= ctx.now) and 'more' or 'done'
end

return Script.operator(
  Index.buffered(function(ctx)
    if ctx.next_deadline <= ctx.now then
      Cascade.step(ctx)
    end
    local result = Retention.step(ctx, 1)
    return { 'unchanged', result.jobs, result.events, describe(ctx, result), result.error or '' }
  end),
  { guard_key = 'maintenance' }
)
