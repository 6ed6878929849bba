-- Runs checks (see checks.lua) and applies their fixes in the same step. Records one event if anything was fixed.
-- Flags:     allow-oom
-- Arguments: the event's reason; per check, a JSON array of its name and arguments
-- Reply:     effect (such as 'written'); the event's number (0 if none), a space, and a digit per check: 1 if it fixed
--            something
-- Cost:      O(log N) per index entry
-- Retry:     returns the first result if that call replied 'written'; otherwise runs again
local Checks = require('engine.doctor.checks')
local Events = require('lib.events')
local Findings = require('engine.doctor.findings')
local Idempotency = require('lib.idempotency')
local Index = require('engine.lifecycle.index')
local ListingIndex = require('engine.store.listing_index')
local Script = require('entry.script')

local function run(ctx, name, ...)
  ctx.repair = true
  ctx.findings = {}
  ctx.fixed = false
  Findings.try(Checks[name], ctx, ...)
  return ctx.fixed and '1' or '0'
end

return Script.operator(Index.buffered(function(ctx, reason, ...)
  if ctx.replay then
    return { 'replayed', ctx.replay }
  end
  local digits = ''
  for _, request in ipairs({ ... }) do
    digits = digits .. run(ctx, unpack(cjson.decode(request)))
  end
  if not digits:find('1') then
    return { 'unchanged', '0 ' .. digits }
  end
  Findings.try(ListingIndex.discard_if_stale, ctx) -- a fix may have changed the sorted set `jobs`
  local result = Events.record_for_profile(ctx, 'profile.repaired', { reason = reason }) .. ' ' .. digits
  Idempotency.store(ctx, result)
  return { 'written', result }
end))
