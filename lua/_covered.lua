-- The pairs of project and kind where covered jobs stand that have attempts left, at most 1,000; and whether there may
-- be more. A star walks the index of projects, another the projects of its grants.
local pairs_, more_pairs = {}, false

local function add_pairs(project, from)
  for _, member in ipairs(redis.call('ZRANGE', key_kinds(project), from, from + 999)) do
    if #pairs_ == 1000 then more_pairs = true return end
    pairs_[#pairs_ + 1] = { project, member:sub(SEQ + 1) }
  end
  more_pairs = #pairs_ == 1000 and redis.call('ZCARD', key_kinds(project)) > from + 1000
end

-- With a wildcard scope, this starts at a cursor ('project rank:kind rank') and returns the next one.
local function find_pairs(cursor)
  if star then
    local rank, kind_rank = (cursor or ''):match('^(%d+):(%d+)$')
    rank, kind_rank = tonumber(rank) or 0, tonumber(kind_rank) or 0
    for _, member in ipairs(redis.call('ZRANGE', key_projects(), rank, rank + 999)) do
      local before = #pairs_
      add_pairs(member:sub(SEQ + 1), kind_rank)
      if more_pairs then return whole(rank) .. ':' .. whole(kind_rank + #pairs_ - before) end
      rank, kind_rank = rank + 1, 0
    end
    more_pairs = redis.call('ZCARD', key_projects()) > rank
    return more_pairs and whole(rank) .. ':0'
  end
  local facts = redis.call('HGETALL', key_principal(client_id))
  for n = 1, #facts, 2 do
    if facts[n]:sub(1, 6) == 'grant:' then add_pairs(facts[n]:sub(7), 0) end
    if more_pairs then return end
  end
end
