-- Caches the results of pure functions. Parsing or formatting a number takes about a third as long as a Redis command,
-- and calls keep converting the same few values.
local MAX_ENTRIES = 256
-- Longer keys are not cached, because `maxmemory` does not limit the memory of scripts.
local MAX_KEY_BYTES = 1024
local Memo = {}

-- Returns a table in which `[key]` is `compute(key)`. Cached values can survive from one script call to the next, so
-- `compute` must depend on the key alone.
function Memo.new(compute)
  local size = 0
  local function fill(cache, key)
    if type(key) == 'string' and #key > MAX_KEY_BYTES then
      return compute(key)
    end
    if size == MAX_ENTRIES then
      for cached in pairs(cache) do
        cache[cached] = nil
      end
      size = 0
    end
    local value = compute(key)
    -- NaN cannot be a key.
    if key == key then
      cache[key] = value
      size = size + 1
    end
    return value
  end
  return setmetatable({}, { __index = fill })
end

return Memo
