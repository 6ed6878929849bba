-- Promotes one batch of due jobs and expired leases, as the next claim would. Changes no job's state or owner.
-- Flags:     allow-oom
-- Arguments: none
-- Reply:     'unchanged', because a promotion is safe to lose; the number of timers handled; 1 if more are due, or 0
-- Cost:      O(log N) per timer, for one batch (see engine.timers)
-- Retry:     promotes the next batch
local Index = require('engine.index')
local Script = require('lib.script')
local Timers = require('engine.timers')

return Script.operator(Index.buffered(function(ctx)
  return { 'unchanged', Timers.promote(ctx) or 0, Timers.pending(ctx) and 1 or 0 }
end))
