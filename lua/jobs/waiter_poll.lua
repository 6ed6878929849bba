-- Checks for work, and if there is none, registers the caller to be woken until its next poll (see engine.waiters).
-- Flags:     allow-oom
-- Arguments: waiter, kinds ('' for any)
-- Reply:     'unchanged', because a registration is safe to lose; ms until the next poll, or -1 to claim now
-- Errors:    INVALID_ARGUMENT
-- Cost:      O(kinds x grants), for at most Limits.waiter_kinds kinds
-- Retry:     replaces the registration
local Claims = require('engine.claims')
local Controls = require('engine.controls')
local Index = require('engine.index')
local Limits = require('limits')
local Script = require('lib.script')
local Timers = require('engine.timers')
local Waiters = require('engine.waiters')
local DRAINED_POLL_MS = 1000 -- a drained caller is not registered, so nothing wakes it when it is resumed

return Script.tool(Index.buffered(function(ctx, waiter, ...)
  local kinds = { ... }
  if #kinds == 0 or #kinds > Limits.waiter_kinds or waiter:find('%s') then return nil, 'INVALID_ARGUMENT waiter' end
  Waiters.remove(ctx, waiter)
  if Controls.caller_is_drained(ctx) then return { 'unchanged', DRAINED_POLL_MS } end
  Timers.promote(ctx)
  for _, kind in ipairs(kinds) do
    if Claims.available(ctx, kind) then return { 'unchanged', -1 } end
  end
  return { 'unchanged', Waiters.register(ctx, waiter, kinds) }
end))
