-- Promotes one batch of due jobs and expired leases, and runs one step of engine.cascade, as the next claim would.
-- Flags:     allow-oom
-- Arguments: none
-- Reply:     'unchanged', because a promotion is safe to lose; the number of timers handled; 1 if more are due, or 0
-- Cost:      O(log N) per timer, for one batch (see engine.timers)
-- Retry:     promotes the next batch
local Cascade = require('engine.cascade')
local Index = require('engine.index')
local Script = require('lib.script')
local Timers = require('engine.timers')

return Script.operator(Index.buffered(function(ctx)
  return { 'unchanged', Cascade.advance(ctx) or 0, Timers.pending(ctx) and 1 or 0 }
end))
