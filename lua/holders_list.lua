#!lua flags=no-writes
-- List who holds claims, live or expired, and how many of them.
-- Request: 'operator' or ''
-- Reply:   server time, 'more' when not all claims were looked at; a list, each: client_id, holder, jobs under a
--          live lease, expired ones, when the earliest live lease ends ('' when none is live), its job, at most 10 kinds
-- Refuses: UNAUTHENTICATED
-- Touches: principal, job, kinds, projects, running, exhausted, token
-- Cost:    O(P + I log N + L): P pairs of project and kind, at most 1,000; I kinds of N running jobs, at most 100; L
--          claims looked at, at most 1,800
-- Again:   the claims as they are then
-- Pieces:  clock, call, token, caller, ready, sight, covered, exhausted
local of, rows, there, more = {}, {}, {}, false

-- check
local function add(job_id)
  local job = not there[job_id] and redis.pcall('HMGET', key_job(job_id), 'state', 'owner', 'holder', 'kind',
    'lease_until', 'project')
  there[job_id] = true
  if not job or job[1] ~= 'claimed' or not covers(job[6] or '') then return end
  local name, ends = (job[2] or '') .. '\n' .. (job[3] or ''), tonumber(job[5]) or 0
  local row = of[name] or { job[2] or '', job[3] or '', 0, 0, '', '', {}, kinds = {} }
  if not of[name] then of[name], rows[#rows + 1] = row, row end
  if ends > now then row[3] = row[3] + 1 else row[4] = row[4] + 1 end
  if ends > now and ends < (tonumber(row[5]) or math.huge) then row[5], row[6] = whole(ends), job_id end
  if job[4] and not row.kinds[job[4]] and #row[7] < 10 then row.kinds[job[4]], row[7][#row[7] + 1] = true, job[4] end
end

find_pairs()
local kinds, taken, many = {}, {}, {}
for _, pair in ipairs(pairs_) do
  if not taken[pair[2]] then
    taken[pair[2]] = true
    if #kinds < 100 then kinds[#kinds + 1] = pair[2] else more = true end
  end
end
-- Kinds with few claims first, so that what they leave of 800 looks goes to those with many.
for _, kind in ipairs(kinds) do many[kind] = redis.call('ZCARD', key_running(kind)) end
table.sort(kinds, function(a, b) return many[a] < many[b] end)
local left = 800
for n, kind in ipairs(kinds) do
  local share = math.floor(left / (#kinds - n + 1))
  for _, job_id in ipairs(redis.call('ZRANGE', key_running(kind), '-inf', '+inf', 'BYSCORE', 'LIMIT', 0, share)) do
    add(job_id)
  end
  left = left - math.min(share, many[kind])
  if many[kind] > share then more = true end
end
local exhausted, more_exhausted = find_exhausted()
for _, one in ipairs(exhausted) do add(one[1]) end
return { whole(now), (more or more_pairs or more_exhausted) and 'more' or '', rows }
