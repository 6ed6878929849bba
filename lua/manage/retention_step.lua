-- Runs one step of retention.lua, for `shampoo prune` and for profiles that nobody writes to. It first fails some jobs
-- whose `ttl_seconds` have ended, because on such a profile no other call does that.
-- Flags:     allow-oom
-- Arguments: none
-- Reply:     'unchanged' (a step need not be durable, as it can be redone); the numbers of jobs and events deleted;
--            'more', 'done', 'suspended' (by `shampoo doctor`) or 'failed'; the error of a failed step
-- Cost:      one step each of retention.lua and batch_upkeep.lua, and one of cascade.lua if jobs are overdue
-- Retry:     runs again, and does the next chunk of work
local BatchUpkeep = require('engine.lifecycle.batch_upkeep')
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
    local has_upkeep_left = BatchUpkeep.step(ctx)
    local result = Retention.step(ctx, 1)
    result.more = result.more or has_upkeep_left
    return { 'unchanged', result.jobs, result.events, describe(ctx, result), result.error or '' }
  end),
  { guard_key = 'maintenance' }
)
