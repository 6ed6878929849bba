-- Reads the stream that lib.events writes.
local int = require('lib.codec').int
local call = redis.call
local PAGE_SIZE, FIXED_FIELDS = 100, 7
local History = {}

-- Names the fields of a stream entry, which come in a fixed order.
function History.parse(entry)
  if not entry then return nil end
  local _, name, _, entity_id, _, project, _, caller, _, at, _, prev = unpack(entry[2])
  return {
    entry = entry, number = tonumber(entry[1]:match('%d+$')), name = name, entity_id = entity_id or '',
    project = project or '', caller = caller or '', at = tonumber(at) or 0, prev = tonumber(prev),
  }
end

-- Returns the event with this number, unless it was trimmed.
function History.get(ctx, number)
  if not (number and number >= 1 and number < 2 ^ 53) then return nil end
  return History.parse(call('XRANGE', ctx.history_key, '0-' .. int(number), '0-' .. int(number))[1])
end

-- Returns an optional field (see lib.events), or nothing if it or the event is missing.
function History.field(event, name)
  local fields = event and event.entry[2] or {}
  for n = 2 * FIXED_FIELDS + 1, #fields, 2 do
    if fields[n] == name then return fields[n + 1] end
  end
end

-- Iterates over the events beyond a cursor: an event number, or '' to start at the end of the stream.
function History.scan(ctx, cursor, backwards)
  local command, from, to = 'XRANGE', '-', '+'
  if backwards then command, from, to = 'XREVRANGE', '+', '-' end
  if cursor ~= '' then from = cursor == '0' and '0-0' or '(0-' .. cursor end
  local page, n = nil, PAGE_SIZE
  return function()
    if n == PAGE_SIZE then
      page, n = call(command, ctx.history_key, page and '(' .. page[n][1] or from, to, 'COUNT', PAGE_SIZE), 0
    end
    n = n + 1
    return History.parse(page[n])
  end
end

-- Returns the number of the oldest event, and the number after the newest.
function History.bounds(ctx)
  local oldest = History.parse(call('XRANGE', ctx.history_key, '-', '+', 'COUNT', 1)[1])
  if not oldest then return 1, 1 end
  return oldest.number, History.parse(call('XREVRANGE', ctx.history_key, '+', '-', 'COUNT', 1)[1]).number + 1
end

-- Binary search between two numbers for the first event at or after a time. Returns `high` if there is none.
function History.search(ctx, at, low, high)
  while low < high do
    local middle = math.floor((low + high) / 2)
    local event = History.parse(call('XRANGE', ctx.history_key, '0-' .. int(middle), '+', 'COUNT', 1)[1])
    if event and event.at < at then low = math.max(middle, event.number) + 1 else high = middle end
  end
  return low
end

-- Returns the fields of `<family>:<ID>` as of its trimmed events. The table is empty if there are none to read.
function History.snapshot(ctx, entity)
  local ok, fields = pcall(cjson.decode, call('HGET', ctx.prefix .. 'checkpoint', entity) or '{}')
  return ok and type(fields) == 'table' and fields or {}
end

-- Deletes the snapshot of a pruned job.
function History.forget(ctx, entity)
  call('ZREM', ctx.prefix .. 'carried', entity)
  call('HDEL', ctx.prefix .. 'checkpoint', entity)
end

return History
