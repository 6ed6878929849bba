#!lua flags=allow-oom
-- Apply repairs, each only if the snapshot that it is based on is still current, and record one event.
-- Request: at most 100 parts, each: the number of reads, the reads (see _inspect.lua), the digest of their values, the
--          reason for the event, the number of writes, and the writes, encoded like reads
-- Reply:   one digit per part: 1 if it was applied, 0 if its snapshot had changed
-- Refuses: REQUEST_ID_REUSED
-- Touches: operators, replay, profile, history
-- Cost:    O(R log N) for R reads and writes
-- Again:   the same request id returns the first reply and writes nothing
-- Pieces:  clock, call, operator, profile, unpaused, replay, event_lookup, event, inspect
local NONE = '-'

-- check
local answer, reused = recall()
if reused then return reused end
if answer then return answer end

-- Serialize a value unambiguously. Must match `_serialize` in admin/repair.py.
local function flat(value)
  if type(value) ~= 'table' then return value and #tostring(value) .. ':' .. tostring(value) .. ',' or NONE end
  local parts = {}
  for i = 1, #value do parts[i] = flat(value[i]) end
  return '[' .. table.concat(parts) .. ']'
end

local function past(n) return n + 3 + tonumber(ARGV[n]) end

-- Parse the part at ARGV[n] and check its snapshot. Also return the index of the next part.
local function read_part(n)
  local reads, seen, part = tonumber(ARGV[n]), {}, {}
  n = n + 1
  for i = 1, reads do
    local value
    value, n = inspect(n)
    seen[i] = flat(value)
  end
  part.unchanged, part.reason = redis.sha1hex(table.concat(seen)) == ARGV[n], ARGV[n + 1]
  local writes = tonumber(ARGV[n + 2])
  n = n + 3
  for i = 1, writes do part[i], n = n, past(n) end
  return part, n
end

local parts, done, digits, reasons, counts, n = {}, {}, {}, {}, {}, 7
while n <= #ARGV do parts[#parts + 1], n = read_part(n) end
for i, part in ipairs(parts) do
  digits[i] = part.unchanged and '1' or '0'
  if part.unchanged then
    done[#done + 1] = part
    if not counts[part.reason] then reasons[#reasons + 1] = part.reason end
    counts[part.reason] = (counts[part.reason] or 0) + 1
  end
end
for i, what in ipairs(reasons) do
  if counts[what] > 1 then reasons[i] = what .. ' (' .. counts[what] .. ' times)' end
end
local result = table.concat(digits)
-- `record` reads and writes these fields, so their repairs are applied in memory first.
local RECORDED = { seq = true, head = true, history_bytes = true, ended = true, ended_bytes = true, last_event = true }
profile.last_event = redis.call('HGET', key_profile(), 'last_event')

-- Add to a counter, treating a corrupt or oversized value as 0.
local function sum(before, amount)
  return whole(math.max(0, (before and #before < 19 and counted(before) or 0) + tonumber(amount)))
end

local function each_of_profile(part, act)
  for _, at in ipairs(part) do
    if ARGV[at + 2] == 'profile' then
      for i = at + 3, past(at) - 1, 2 do act(ARGV[at + 1], ARGV[i], ARGV[i + 1]) end
    end
  end
end

for _, part in ipairs(done) do
  each_of_profile(part, function(command, field, value)
    if command == 'COUNT' then value = sum(profile[field], value) end
    if RECORDED[field] or field == 'schema' then profile[field] = value end
  end)
end
if not done[1] then return result end

-- write
local event = record(next_event(), 'profile.repaired', P:sub(10, -3),
  { reason = table.concat(reasons, '; '), prev = profile.last_event })
redis.call('HSET', key_profile(), 'last_event', event)

local WRITES = {
  HSET = function(key, first, last)
    local fields = {}
    for i = first, last, 2 do
      if key ~= key_profile() or not RECORDED[ARGV[i]] then
        fields[#fields + 1], fields[#fields + 2] = ARGV[i], ARGV[i + 1]
      end
    end
    if fields[1] then redis.call('HSET', key, unpack(fields)) end
  end,
  HDEL = function(key, first, last) redis.call('HDEL', key, unpack(ARGV, first, last)) end,
  ZADD = function(key, first) redis.call('ZADD', key, ARGV[first], ARGV[first + 1]) end,
  ZREM = function(key, first) redis.call('ZREM', key, ARGV[first]) end,
  UNLINK = function(key) redis.call('UNLINK', key) end,
  PEXPIRE = function(key, first) redis.call('PEXPIRE', key, ARGV[first]) end,
  PERSIST = function(key) redis.call('PERSIST', key) end,
  COUNT = function(key, first) -- like HINCRBY, but tolerates corruption and never goes below 0
    if key == key_profile() and RECORDED[ARGV[first]] then return end
    redis.call('HSET', key, ARGV[first], sum(redis.call('HGET', key, ARGV[first]), ARGV[first + 1]))
  end,
}
for _, part in ipairs(done) do
  for _, at in ipairs(part) do WRITES[ARGV[at + 1]](full_key(ARGV[at + 2]), at + 3, past(at) - 1) end
end
remember(result)
return result
