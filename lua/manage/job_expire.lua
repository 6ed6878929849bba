-- Does one chunk of the work that is due, as the next claim would: queues jobs whose delay or lease has ended, fails
-- overdue jobs, unblocks or fails dependents (see cascade.lua), and runs batch_upkeep.lua. Always replies 'unchanged',
-- so that the client skips its durability check. If these writes are lost, a later call repeats them.
-- Flags:     allow-oom
-- Arguments: none
-- Reply:     'unchanged'; the number of delay and lease timers handled; 1 if more work may be due, or 0
-- Cost:      O(log N) per timer, for one chunk (see timers.lua)
-- Retry:     runs again, and does the next chunk of work
local BatchUpkeep = require('engine.lifecycle.batch_upkeep')
local Cascade = require('engine.lifecycle.cascade')
local Index = require('engine.lifecycle.index')
local Script = require('entry.script')
local Timers = require('engine.lifecycle.timers')

return Script.operator(Index.buffered(function(ctx)
  local promoted = Cascade.advance(ctx) or 0
  local more = BatchUpkeep.step_if_due(ctx) or Timers.pending(ctx)
  return { 'unchanged', promoted, more and 1 or 0 }
end))
