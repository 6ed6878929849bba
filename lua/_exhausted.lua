-- The first 500 on each side of the present of those with no attempt left, covered or not, as pairs of job_id and
-- instant; and whether there are more. That is told of all projects: it says no more than how many of them there are.
local function find_exhausted()
  local found = {}
  for _, range in ipairs({ { '-inf', whole(now) }, { '(' .. whole(now), '+inf' } }) do
    local exhausted = redis.call('ZRANGE', key_exhausted(), range[1], range[2], 'BYSCORE', 'LIMIT', 0, 500, 'WITHSCORES')
    for n = 1, #exhausted, 2 do found[#found + 1] = { exhausted[n], tonumber(exhausted[n + 1]) } end
  end
  return found, redis.call('ZCARD', key_exhausted()) > #found
end
