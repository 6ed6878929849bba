-- Continues to revive the dependents of retried jobs (see revival.lua). Needs the same rights as job_requeue.
-- Flags:     allow-oom
-- Arguments: the IDs of up to Limits.chunk_jobs parents that an earlier report listed with 'more'
-- Reply:     effect (such as 'written'); the report of revival.lua
-- Errors:    DENIED, INVALID_ARGUMENT
-- Cost:      one step of revival.lua, and one of cascade.lua
-- Retry:     returns the first result if the call has a request ID; otherwise does the next step
local Auth = require('lib.auth')
local Batches = require('engine.store.batches')
local Cascade = require('engine.lifecycle.cascade')
local Idempotency = require('lib.idempotency')
local Index = require('engine.lifecycle.index')
local Limits = require('limits')
local Records = require('engine.store.records')
local Revival = require('engine.lifecycle.revival')
local Script = require('entry.script')

return Script.scoped(Index.buffered(function(ctx, ...)
  if not ctx.conductor then
    return nil, 'DENIED role'
  end
  if ctx.replay then
    return { 'replayed', ctx.replay }
  end
  if select('#', ...) > Limits.chunk_jobs then
    return nil, 'INVALID_ARGUMENT batch'
  end
  ctx.retried_parents = {}
  for _, parent_id in ipairs({ ... }) do
    local parent = Records.read_visible(ctx, parent_id) or Batches.get_visible(ctx, parent_id)
    if parent and (ctx.operator_action or Auth.granted(ctx, parent.project)) then
      table.insert(ctx.retried_parents, parent_id)
    end
  end
  if not ctx.retried_parents[1] then
    return { 'unchanged', '' }
  end

  local report = Revival.step(ctx)
  Idempotency.store(ctx, report)
  Cascade.step(ctx)
  return { 'written', report }
end))
