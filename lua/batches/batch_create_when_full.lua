-- Takes a call of batch_create.lua that Redis has refused for lack of memory, and serves it if the batch exists.
-- A job may also create its batch for as long as it may fill one (see memory.lua).
-- Flags:     allow-oom
-- Arguments: those of batch_create
-- Reply:     that of batch_create
-- Errors:    OOM, and those of batch_create
-- Cost:      that of batch_create
-- Retry:     returns the same batch
local BatchOpening = require('engine.creation.batch_opening')
local Index = require('engine.lifecycle.index')
local Script = require('entry.script')

return Script.tool(
  Index.buffered(function(ctx, ...)
    ctx.is_full = true
    return BatchOpening.open(ctx, ...)
  end),
  { creates = true }
)
