#!lua flags=no-writes
-- List covered claims, live or expired, those first whose lease ends first.
-- Request: 'operator' or ''; status: claimed, expired or '' for both; kind ('' for all), how many ('' for all); to go on:
--          until which lease end an earlier look has told all; owner, holder or project and its name, for these alone
-- Reply:   server time, 'more' when there may be more, a list of jobs, each as shown; until which lease end this tells
--          all, '' when to the end
-- Refuses: UNAUTHENTICATED
-- Touches: principal, job, ready, kinds, projects, running, exhausted, token
-- Cost:    O(P + I log N + L): P pairs of project and kind, at most 1,000; I indexes of N entries, at most 100; L
--          entries looked at, at most 3,000 and those whose leases end in the same millisecond
-- Again:   the claims as they are then
-- Pieces:  clock, call, token, caller, ready, scope, job_record, covered
local status, kind, most = ARGV[8], ARGV[9], tonumber(ARGV[10])
local told, of, who = tonumber(ARGV[11]), ARGV[12] or '', ARGV[13]
local RANGES = {
  expired = { told and '(' .. whole(told) or '-inf', whole(now) },
  claimed = { '(' .. whole(math.max(now, told or 0)), '+inf' },
}
if status ~= '' then RANGES = { [status] = RANGES[status] } end
local claims, there, more = {}, {}, false
-- Of an index that was not read to its end, nothing is known beyond the last entry: its part of the list ends there.
local known_until = { expired = math.huge, claimed = math.huge }

local function add(job_id, at)
  local part = at > now and 'claimed' or 'expired'
  if there[job_id] or not RANGES[part] then return end
  there[job_id] = true
  claims[#claims + 1] = { at, job_id, part }
end

-- Take the first entries of an index; of one that holds queued jobs too, those that are running.
local function take(index, share, running)
  for part, range in pairs(RANGES) do
    local found = redis.call('ZRANGE', index, range[1], range[2], 'BYSCORE', 'LIMIT', 0, share, 'WITHSCORES')
    if #found == 2 * share then
      local last = found[#found]
      known_until[part] = math.min(known_until[part], tonumber(last))
      for _, member in ipairs(redis.call('ZRANGE', index, last, last, 'BYSCORE', 'LIMIT', 0, 1000)) do
        found[#found + 1] = member
        found[#found + 1] = last
      end
    end
    for n = 1, #found, 2 do
      local job_id = running and found[n]:sub(SEQ + 1) or found[n]
      if not running or redis.call('ZSCORE', running, job_id) then add(job_id, tonumber(found[n + 1])) end
    end
  end
end

-- Give the indexes to read: those of running jobs by kind, or where these span projects that the caller does not
-- cover, its pairs of project and kind.
local function find_indexes()
  if kind ~= '' and star then return { { kind } } end
  find_pairs()
  local indexes, taken = {}, {}
  for _, pair in ipairs(pairs_) do
    local name = star and pair[2] or pair[1] .. '\n' .. pair[2]
    if not taken[name] and (kind == '' or kind == pair[2]) then
      taken[name] = true
      if #indexes < 100 then indexes[#indexes + 1] = { pair[2], not star and pair[1] } else more = true end
    end
  end
  more = more or more_pairs
  return indexes
end

-- check
local indexes = find_indexes()
for _, index in ipairs(indexes) do
  local of_kind, project = index[1], index[2]
  local ready = project and key_ready(project, of_kind)
  take(ready or key_running(of_kind), math.floor(1000 / #indexes), project and key_running(of_kind))
end
take(key_exhausted(), 500)
table.sort(claims, function(a, b) return a[1] < b[1] or (a[1] == b[1] and a[2] < b[2]) end)
local rows, upto = {}, math.min(known_until.expired, known_until.claimed)
for _, claim in ipairs(claims) do
  local job = claim[1] <= known_until[claim[3]] and look(claim[2])
  local asked = job and job.state == 'claimed' and (kind == '' or kind == job.kind) and (of == '' or job[of] == who)
  if asked and covers(job.project) then
    if #rows == most then
      more, upto = true, claim[1] - 1
      break
    end
    rows[#rows + 1] = row(job)
  end
end
more = more or upto < math.huge
return { whole(now), more and 'more' or '', rows, upto < math.huge and whole(upto) or '' }
