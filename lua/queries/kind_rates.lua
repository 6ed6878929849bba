-- Reads the throughput counters of each kind in the caller's projects, for the last hour or day. The counters are kept
-- in time buckets, which are read in pages from the newest to the oldest.
-- Flags:     no-writes
-- Arguments: 'hour' or 'day'; a kind, or '' for all; the index of the bucket to continue with, or ''
-- Reply:     time; the index to continue with (0 at the end); a flat list of kind, row, kind, row and so on. A row is
--            a bucket's index and counters, as throughput.lua encodes them
-- Cost:      O(PAGE_ROWS + the rows of one bucket)
local Auth = require('lib.auth')
local Codec = require('lib.codec')
local KindRates = require('engine.store.kind_rates')
local Metrics = require('engine.store.metrics')
local Script = require('entry.script')
local Throughput = require('engine.store.throughput')

local PAGE_ROWS = 1000

return Script.query(function(ctx, window_name, wanted_kind, cursor)
  local rows = {}
  local function add(queue_name, row)
    local project, kind = Codec.split(queue_name)
    if (wanted_kind == '' or kind == wanted_kind) and Auth.covers(ctx, project) then
      table.insert(rows, kind)
      table.insert(rows, row)
    end
  end

  if cursor == '' then
    for index, by_queue in pairs(KindRates.sum_entries(window_name, Metrics.read_recent(ctx))) do
      for queue_name, counters in pairs(by_queue) do
        add(queue_name, Throughput.add_to_row('', index, counters))
      end
    end
  end
  local newest = KindRates.current_index(ctx, window_name)
  local oldest = newest - KindRates.WINDOWS[window_name].buckets + 1
  local rows_read = 0
  for index = tonumber(cursor) or newest, oldest, -1 do
    if rows_read >= PAGE_ROWS then
      return { ctx.now_text, index, rows }
    end
    local stored = KindRates.read(ctx, window_name, index)
    for n = 1, #stored, 2 do
      add(stored[n], stored[n + 1])
    end
    rows_read = rows_read + #stored / 2
  end
  return { ctx.now_text, 0, rows }
end)
