-- A binary max-heap in a list, ordered by the `score` of its entries.
local Heap = {}

local function sift_down(heap, n)
  while heap[2 * n] do
    local child = 2 * n
    if heap[child + 1] and heap[child + 1].score > heap[child].score then
      child = child + 1
    end
    if heap[n].score >= heap[child].score then
      return
    end
    heap[n], heap[child] = heap[child], heap[n]
    n = child
  end
end

-- Turns a list into a heap, in linear time.
function Heap.build(list)
  for n = math.floor(#list / 2), 1, -1 do
    sift_down(list, n)
  end
  return list
end

function Heap.push(heap, entry)
  local n = #heap + 1
  while n > 1 do
    local parent = math.floor(n / 2)
    if heap[parent].score >= entry.score then
      break
    end
    heap[n] = heap[parent]
    n = parent
  end
  heap[n] = entry
end

-- Pushes the member of a sorted set with the highest score below `cursor`, if there is one. The entry has the set's
-- `key`, the member's `id`, and its score as the next `cursor`. So a heap can merge sorted sets.
function Heap.push_next(heap, key, cursor)
  local from = cursor == '' and '+inf' or '(' .. cursor
  local id, score = unpack(redis.call('ZRANGE', key, from, '-inf', 'BYSCORE', 'REV', 'LIMIT', '0', '1', 'WITHSCORES'))
  if id then
    Heap.push(heap, { key = key, id = id, cursor = score, score = tonumber(score) })
  end
end

function Heap.pop(heap)
  local top = heap[1]
  heap[1] = heap[#heap]
  heap[#heap] = nil
  sift_down(heap, 1)
  return top
end

return Heap
