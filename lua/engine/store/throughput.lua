-- Job counts and durations by minute and by hour, for charts. metrics.lua supplies them, not the history.
--
-- A scope is `project:<name>`, or `all:` for the sum, which spares a wildcard grant from reading every project.
-- Each scope has three small hashes, which expire:
--
--   rates:open:<scope>      `<minute> <counter>` for the latest minute with any activity
--   rates:minute:<scope>    a ring of 60 rows, each `<minute since the epoch>` and the values of COUNTERS
--   rates:hour:<scope>      a ring of 24 such rows for hours
--
-- The first write for a new minute moves the open one into both rings.
local Codec = require('lib.codec')

local call = redis.call
local int = Codec.int
local pairs = pairs
local MINUTE_MS = 60000
local HOUR_MS = 3600000
local PERIODS = { minute = { ms = MINUTE_MS, slots = 60 }, hour = { ms = HOUR_MS, slots = 24 } }
local OPEN_TTL_MS = 25 * HOUR_MS
local COUNTERS = {
  'created',
  'claimed',
  'completed',
  'failed',
  'cancelled',
  'completed_untimed',
  'claimed_ms',
  'completed_ms',
  'failed_ms',
  'retried',
}
local TIMED_COUNTER = { wait = 'claimed', completed = 'completed', failed = 'failed' } -- by series
local UNTIMED_COUNTER = { created = 'created', completed = 'completed_untimed', cancelled = 'cancelled' }
local IS_RETRIED = { released = true, expired = true } -- the series of attempts that end without an outcome
local ALL = 'all:'
local Throughput = {}

local function key_of(ctx, part, scope)
  return ctx.prefix .. 'rates:' .. part .. ':' .. scope
end

local function project_scope(project)
  return 'project:' .. project
end

local function get_table(parent, key)
  parent[key] = parent[key] or {}
  return parent[key]
end

local function add_to(counters, counter, amount)
  counters[counter] = (counters[counter] or 0) + (amount or 0)
end

local function add_entry(counters, entry)
  if IS_RETRIED[entry.series] and entry.count > 0 then
    add_to(counters, 'retried', entry.count)
  end
  local counter = (entry.bucket == '-' and UNTIMED_COUNTER or TIMED_COUNTER)[entry.series]
  if not counter then
    return
  end
  if entry.count > 0 then
    add_to(counters, counter, entry.count)
  end
  if entry.ms > 0 then
    add_to(counters, counter .. '_ms', entry.ms)
  end
end

local function encode_row(index, counters)
  local words = { int(index) }
  for n, counter in ipairs(COUNTERS) do
    words[n + 1] = int(counters[counter] or 0)
  end
  return table.concat(words, ' ')
end

local function decode_row(row)
  local next_word = row:gmatch('%d+')
  local counters = {}
  local index = tonumber(next_word() or '')
  for _, counter in ipairs(COUNTERS) do
    counters[counter] = tonumber(next_word() or '')
  end
  return index, counters
end

-- Returns a row with these counters added. A row for another index counts as empty, as does ''.
function Throughput.add_to_row(row, index, counters)
  local stored_index, sums = decode_row(row)
  if stored_index ~= index then
    sums = {}
  end
  for counter, amount in pairs(counters) do
    add_to(sums, counter, amount)
  end
  return encode_row(index, sums)
end

-- Returns the counters of an open hash by minute. It has two minutes only while the older one is being closed.
local function read_open(key)
  local fields = call('HGETALL', key)
  local by_minute = {}
  for n = 1, #fields, 2 do
    local minute, counter = fields[n]:match('^(%d+) (.+)$')
    if minute then
      add_to(get_table(by_minute, tonumber(minute)), counter, tonumber(fields[n + 1]))
    end
  end
  return by_minute
end

local function index_in(period, minute)
  return math.floor(minute * MINUTE_MS / period.ms)
end

local function add_to_ring(key, period, minute, counters)
  local index = index_in(period, minute)
  local slot = int(index % period.slots)
  call('HSET', key, slot, Throughput.add_to_row(call('HGET', key, slot) or '', index, counters))
  call('PEXPIRE', key, int(period.ms * period.slots))
end

local function close_other_minutes(ctx, scope, key, current_minute)
  call('PEXPIRE', key, int(OPEN_TTL_MS))
  for minute, counters in pairs(read_open(key)) do
    if minute ~= current_minute then
      local fields = {}
      for counter in pairs(counters) do
        table.insert(fields, int(minute) .. ' ' .. counter)
      end
      call('HDEL', key, unpack(fields))
      for name, period in pairs(PERIODS) do
        add_to_ring(key_of(ctx, name, scope), period, minute, counters)
      end
    end
  end
end

local function write(ctx, scope, minute, counters)
  local key = key_of(ctx, 'open', scope)
  local has_grown = false
  for counter, amount in pairs(counters) do
    if call('HINCRBY', key, int(minute) .. ' ' .. counter, int(amount)) == amount then
      has_grown = true
    end
  end
  if has_grown then
    close_other_minutes(ctx, scope, key, minute)
  end
end

-- Stores entries of metrics.lua, oldest first. One scope's corrupt hash must not affect the others, hence pcall.
function Throughput.add(ctx, entries)
  local by_minute = {}
  local minutes = {}
  for _, entry in ipairs(entries) do
    if not by_minute[entry.minute] then
      table.insert(minutes, entry.minute)
    end
    local by_scope = get_table(by_minute, entry.minute)
    add_entry(get_table(by_scope, project_scope(entry.project)), entry)
    add_entry(get_table(by_scope, ALL), entry)
  end
  table.sort(minutes)
  for _, minute in ipairs(minutes) do
    for scope, counters in pairs(by_minute[minute]) do
      pcall(write, ctx, scope, minute, counters)
    end
  end
end

-- Returns the rows of some projects, or with nil of all, for the period 'minute' or 'hour'. `recent` has the entries
-- that metrics.lua has not stored yet. Some rows may be outdated, and several may have the same index.
function Throughput.read(ctx, projects, period_name, recent)
  local scopes = {}
  local rows = {}
  local by_minute = {}
  if not projects then
    scopes[ALL] = true
  end
  for _, project in ipairs(projects or {}) do
    scopes[project_scope(project)] = true
  end
  local function add_rows(counters_by_minute)
    for minute, counters in pairs(counters_by_minute) do
      table.insert(rows, encode_row(index_in(PERIODS[period_name], minute), counters))
    end
  end
  for scope in pairs(scopes) do
    local ring = call('HGETALL', key_of(ctx, period_name, scope))
    for n = 2, #ring, 2 do
      table.insert(rows, ring[n])
    end
    add_rows(read_open(key_of(ctx, 'open', scope)))
  end
  for _, entry in ipairs(recent) do
    if scopes[ALL] or scopes[project_scope(entry.project)] then
      add_entry(get_table(by_minute, entry.minute), entry)
    end
  end
  add_rows(by_minute)
  return rows
end

Throughput.add_entry = add_entry

return Throughput
