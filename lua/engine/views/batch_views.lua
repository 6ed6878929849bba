-- Batches as queries show them.
local Batches = require('engine.store.batches')
local int = require('lib.codec').int

local FIELDS = {
  'name',
  'project',
  'status',
  'total',
  'skipped',
  'deleted_failures',
  'cancelled',
  'created_by',
  'created_at',
  'changed_at',
  'ended_at',
}
local BatchViews = {}

-- Returns the names and values of a batch's fields, for `decode_batch` in operations/batches.py. Its rate is `recent`
-- jobs in `recent_ms`. For a batch that has ended, that covers its whole life.
function BatchViews.row(ctx, batch)
  local stopping = Batches.count_stopping(ctx, batch)
  local pending = Batches.count_pending(ctx, batch) + stopping
  local ended = batch.total - pending
  local values = {
    batch_id = batch.id,
    pending = pending,
    stopping = stopping,
    failed = Batches.count_failed(ctx, batch) - stopping,
    clearing = batch.cancel_cursor and '1' or nil,
    skipped_pending = Batches.count_awaited(ctx, batch, 'pending'),
    skipped_failed = Batches.count_awaited(ctx, batch, 'failed'),
    recent = batch.ended_at and ended or ended - batch.baseline_ended,
    recent_ms = batch.ended_at and batch.ended_at - batch.created_at or ctx.now - batch.baseline_at,
  }
  for _, name in ipairs(FIELDS) do
    values[name] = batch[name] or nil
  end
  local row = {}
  for name, value in pairs(values) do
    row[#row + 1] = name
    row[#row + 1] = type(value) == 'number' and int(math.max(0, value)) or value
  end
  return row
end

return BatchViews
