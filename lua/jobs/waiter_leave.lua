-- Unregisters a waiter. If it was woken and has not claimed, another waiter is woken in its place.
-- Flags:     allow-oom
-- Arguments: waiter; 'interrupt' to also end its BLPOP, or ''
-- Reply:     'unchanged'
-- Cost:      O(kinds)
-- Retry:     harmless
local Index = require('engine.index')
local Script = require('lib.script')
local Waiters = require('engine.waiters')

return Script.tool(Index.buffered(function(ctx, waiter, interrupt)
  local woken_for = Waiters.remove(ctx, waiter)
  if woken_for then Waiters.wake_for_kind(ctx, woken_for, 1) end
  if interrupt == 'interrupt' then Waiters.notify(ctx, waiter, 'work') end
  return { 'unchanged' }
end))
