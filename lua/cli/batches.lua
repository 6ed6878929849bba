-- The redis-cli commands that read, close and cancel batches.
local Batches = require('engine.store.batches')
local Calls = require('cli.calls')
local Text = require('cli.text')

local show = Calls.show
local MAX_BATCHES = 20
local MAX_OPEN = 10
local COUNTS = { 'total', 'pending', 'completed', 'failed' }
local BatchCommands = {}

-- Returns the fields of a row of batch_views.lua by name.
local function decode(row)
  local fields = {}
  for n = 1, #row, 2 do
    fields[row[n]] = row[n + 1]
  end
  fields.completed = fields.total - fields.pending - fields.failed
  return fields
end

function BatchCommands.show(ctx, input)
  local fields = decode({ Calls.run(ctx, require('batches.batch_get'), 'operator', input.id) })
  for _, field in ipairs({ 'name', 'project', 'status', unpack(COUNTS) }) do
    show(ctx, field, fields[field])
  end
  for _, field in ipairs({
    'stopping',
    'skipped',
    'skipped_pending',
    'skipped_failed',
    'deleted_failures',
    'cancelled',
    'cancelled_by',
    'cancelled_with_job',
    'reason',
    'incomplete',
    'created_by',
  }) do
    show(ctx, field, fields[field] ~= '0' and fields[field])
  end
  for _, field in ipairs({ 'created_at', 'ended_at' }) do
    show(ctx, field, fields[field] and Text.relative_time(ctx, fields[field]))
  end
end

function BatchCommands.list(ctx, input)
  if input.cursor and not input.cursor:find('^%d+$') then
    Calls.fail_on_cursor()
  end
  local _, cursor, rows =
    Calls.run(ctx, require('batches.batch_list'), 'operator', input.cursor or '', MAX_BATCHES, '{}')
  show(ctx, 'batches', #rows .. ' shown')
  for _, row in ipairs(rows) do
    local fields = decode(row[2])
    local parts = { fields.status }
    for _, field in ipairs(COUNTS) do
      table.insert(parts, fields[field] .. ' ' .. field)
    end
    show(ctx, fields.batch_id .. ' ' .. fields.name, table.concat(parts, ', '))
  end
  Calls.show_cursor(ctx, cursor)
end

-- Lists the oldest open batches, for `status`. Those are the likeliest to have been left open.
function BatchCommands.show_open(ctx)
  local key = Batches.listing_key(ctx, 'open', '*')
  local count = redis.call('ZCARD', key)
  show(ctx, 'open batches', count > 0 and count)
  for _, batch_id in ipairs(redis.call('ZRANGE', key, 0, MAX_OPEN - 1)) do
    local batch = Batches.get(ctx, batch_id)
    if batch then
      local text = batch.total .. ' total, last changed ' .. Text.relative_time(ctx, batch.changed_at)
      show(ctx, '  ' .. batch_id .. ' ' .. (batch.name or ''), text)
    end
  end
  show(ctx, '  not shown', count > MAX_OPEN and count - MAX_OPEN)
end

local function change(ctx, batch_id, action)
  Calls.allow_writes(ctx)
  local _, row = Calls.run(ctx, require('batches.batch_close'), 'operator', batch_id, action)
  local fields = decode(row)
  local is_closed = action == 'close' and not fields.reason
  show(ctx, batch_id, is_closed and 'closed' or fields.cancelled and 'cancelled' or 'already completed')
  show(ctx, 'reason', fields.reason)
  show(ctx, 'status', fields.status)
  show(ctx, 'pending', fields.pending)
  show(ctx, 'stopping', fields.stopping ~= '0' and fields.stopping)
  show(ctx, 'more', fields.clearing and 'no job of it starts now; the workers cancel the rest, or repeat this command')
end

function BatchCommands.close(ctx, input)
  change(ctx, input.id, 'close')
end

function BatchCommands.cancel(ctx, input)
  change(ctx, input.id, 'cancel')
end

return BatchCommands
