-- Returns a batch with its counts.
-- Flags:     no-writes
-- Arguments: batch ID
-- Reply:     the batch's row (see batch_views.lua)
-- Errors:    BATCH_NOT_FOUND
-- Cost:      O(1)
local BatchViews = require('engine.views.batch_views')
local Batches = require('engine.store.batches')
local Script = require('entry.script')

return Script.query(function(ctx, batch_id)
  local batch, problem = Batches.get_visible(ctx, batch_id)
  return batch and BatchViews.row(ctx, batch), problem
end)
