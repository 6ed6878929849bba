-- Promotes one batch of due jobs and expired leases, and runs one step of cascade.lua, as the next claim would.
-- Flags:     allow-oom
-- Arguments: none
-- Reply:     'unchanged', because a promotion is safe to lose; the number of timers handled; 1 if more are due, or 0
-- Cost:      O(log N) per timer, for one batch (see timers.lua)
-- Retry:     promotes the next batch
local Cascade = require('engine.lifecycle.cascade')
local Index = require('engine.lifecycle.index')
local Script = require('entry.script')
local Timers = require('engine.lifecycle.timers')

return Script.operator(Index.buffered(function(ctx)
  return { 'unchanged', Cascade.advance(ctx) or 0, Timers.pending(ctx) and 1 or 0 }
end))
