-- Checks for work, and if there is none, registers the caller to be woken until its next poll (see engine.waiters).
-- Flags:     allow-oom
-- Arguments: waiter, kinds ('' for any)
-- Reply:     'unchanged', because a registration is safe to lose; ms until the next poll, or -1 to claim now
-- Errors:    INVALID_ARGUMENT
-- Cost:      O(kinds x grants), for at most Limits.waiter_kinds kinds
-- Retry:     replaces the registration
local Cascade = require('engine.cascade')
local Claims = require('engine.claims')
local Controls = require('engine.controls')
local Index = require('engine.index')
local Limits = require('limits')
local Script = require('lib.script')
local Waiters = require('engine.waiters')
local DRAINED_POLL_MS = 1000 -- a drained caller is not registered, so nothing wakes it when it is resumed

local function has_work(ctx, kinds)
  Cascade.advance(ctx)
  for _, kind in ipairs(kinds) do
    if Claims.available(ctx, kind) then return true end
  end
end

return Script.tool(Index.buffered(function(ctx, waiter, ...)
  local kinds = { ... }
  if #kinds == 0 or #kinds > Limits.waiter_kinds or waiter:find('%s') then return nil, 'INVALID_ARGUMENT waiter' end
  local poll_ms = Controls.caller_is_drained(ctx) and DRAINED_POLL_MS or has_work(ctx, kinds) and -1
  if poll_ms then Waiters.remove(ctx, waiter) end
  return { 'unchanged', poll_ms or Waiters.register(ctx, waiter, kinds) }
end))
