#!lua flags=no-writes
-- Tell by one word what a claim of a principal would give now, and if nothing, why not.
-- Request: kind ('' for any), where the last look ended if one came before; the principal and the holder asked about
--          stand in the places of the caller's
-- Reply:   server time, the word, until when that holds ('' when no time changes it), a job that could be had ('' when
--          none), 'partial' when a bound below was reached; how many of the jobs that the principal covers are due, how
--          many later, exhausted, damaged; a list of pairs that have work, each: project, kind, due jobs, later jobs,
--          the word of the pair, until when; 'star' when the principal has star scope; where this look ended when it
--          could not see all
-- Refuses: nothing
-- Touches: profile, principal, drained, ready, kinds, projects, projects_of, limits, running, job, payload, exhausted,
--          damaged, backlog
-- Cost:    O(G + P log N): G grants of the principal, at most 1,000, P pairs of project and kind, at most 500, N jobs
--          of one; at most 1,000 entries that are not due, 1,000 exhausted and 100 damaged jobs are looked at
-- Again:   how it is then
-- Pieces:  clock, call, profile, ready, claimable, job, sound
local wanted, AFTER = ARGV[7], '(' .. whole(now)
local partial, total = '', { due = 0, later = 0, exhausted = 0, damaged = 0 }
local pairs_, limit_of, full_until = {}, {}, {}

-- check
local live = read_principal()
if (ARGV[8] or '') ~= '' then look_behind = ARGV[8] end

local function reply(word, until_, job_id)
  local rows = {}
  for n = 1, math.min(50, #pairs_) do
    local pair = pairs_[n]
    rows[n] = { pair.project, pair.kind, whole(pair.due), whole(pair.later), pair.word or '',
      pair.ends and whole(pair.ends) or '' }
  end
  return { whole(now), word, until_ and whole(until_) or '', job_id or '', partial, whole(total.due),
    whole(total.later), whole(total.exhausted), whole(total.damaged), rows, facts['grant:*'] and 'star' or '',
    seen_to or '' }
end

if profile.paused then return reply('profile_paused') end
if not facts.state then return reply('unknown_principal') end
if not live then return reply('disabled') end
if facts.drained then return reply('principal_drained') end
if drained['holder:' .. holder] then return reply('holder_drained') end
local star, granted = facts['grant:*'], {}
for field in pairs(facts) do
  if field:sub(1, 6) == 'grant:' then granted[#granted + 1] = field:sub(7) end
end
if #granted == 0 then return reply('no_grants') end

local function covers(project) return star or facts['grant:' .. project] end

-- The pairs of project and kind where the principal has work with attempts left.
local function add_pair(project, kind)
  if partial ~= '' then return end
  local ready = key_ready(project, kind)
  local due = redis.call('ZCOUNT', ready, '-inf', whole(now))
  local later = redis.call('ZCOUNT', ready, AFTER, '+inf')
  if due + later == 0 then return end
  if #pairs_ == 500 then partial = 'partial' return end
  total.due, total.later = total.due + due, total.later + later
  pairs_[#pairs_ + 1] = { project = project, kind = kind, ready = ready, due = due, later = later,
    since = tonumber(earliest(ready)[2]) }
end

local walked = {}
local function add_kinds(project)
  if walked[project] or partial ~= '' then return end
  walked[project] = true
  if wanted ~= '' then return add_pair(project, wanted) end
  for _, member in ipairs(redis.call('ZRANGE', key_kinds(project), 0, 500)) do
    add_pair(project, member:sub(SEQ + 1))
  end
end

-- Those in which the claim itself finds something come first.
local function find_pairs(found)
  for _, project in ipairs(found) do add_kinds(project) end
  if not star then
    for _, project in ipairs(granted) do add_kinds(project) end
    return
  end
  local index = wanted == '' and key_projects() or key_projects_of(wanted)
  for _, member in ipairs(redis.call('ZRANGE', index, 0, 999)) do add_kinds(member:sub(SEQ + 1)) end
  if redis.call('ZCARD', index) > 1000 then partial = 'partial' end
end

-- Tell whether a kind is full, and until when at the latest, should nothing end before its lease does.
local function is_full(kind)
  if full_until[kind] == nil then
    local beyond = redis.call('ZCOUNT', key_running(kind), AFTER, '+inf') - limit_of[kind]
    local ending = beyond >= 0
      and redis.call('ZRANGE', key_running(kind), AFTER, '+inf', 'BYSCORE', 'LIMIT', beyond, 1, 'WITHSCORES')
    full_until[kind] = ending and tonumber(ending[2]) or false
  end
  return full_until[kind]
end

-- Look at the jobs that stand first in a pair, as a claim would: each that is edited beyond use is set aside, and the
-- next one is taken. All pairs together have 100 looks.
local looks = 100
local function look_into(pair)
  local due = redis.call('ZRANGE', pair.ready, '-inf', whole(now), 'BYSCORE', 'LIMIT', 0, looks)
  looks = looks - #due
  if looks == 0 then partial = 'partial' end
  pair.word = 'damaged'
  for _, member in ipairs(due) do
    local job_id = member:sub(SEQ + 1)
    local job = read_job(job_id)
    local fits = is_sound(job) and job.project == pair.project and job.kind == pair.kind and job.attempts < MAX_ATTEMPTS
      and entry(job.seq, job_id) == member and ({ none = 1, string = 1 })[redis.call('TYPE', key_payload(job_id)).ok]
      and (job.bytes == 0 or redis.call('STRLEN', key_payload(job_id)) == job.bytes)
    if fits and not (job.state == 'claimed' and job.lease_until > now) then
      pair.word, pair.job_id = 'claimable', job_id
      return
    elseif fits then
      pair.word, pair.ends = 'all_leased', math.min(job.lease_until, pair.ends or math.huge)
    end
  end
end

-- Tell what holds a pair back in which something is due.
local function word_of_due(pair)
  if drained['project:' .. pair.project] then
    pair.word = 'project_drained'
  elseif limit_of[pair.kind] == 0 then
    pair.word = 'kind_paused'
  elseif limit_of[pair.kind] and is_full(pair.kind) then
    pair.word, pair.ends = 'kind_full', full_until[pair.kind]
  else
    look_into(pair)
  end
end

-- Tell what a pair waits for in which nothing is due: leases, or instants, or both.
local walks, leased, delayed = 1000, 0, 0
local function word_of_later(pair)
  local later, mine = redis.call('ZRANGE', pair.ready, AFTER, '+inf', 'BYSCORE', 'LIMIT', 0, walks), 0
  walks = walks - #later
  if #later < pair.later then partial = 'partial' end
  for _, member in ipairs(later) do
    if redis.call('ZSCORE', key_running(pair.kind), member:sub(SEQ + 1)) then mine = mine + 1 end
  end
  leased, delayed = leased + mine, delayed + #later - mine
  pair.ends = pair.since
  pair.word = mine == 0 and 'all_delayed' or mine == #later and 'all_leased' or 'none_due'
end

-- The first that have no attempt left, on each side of the present, and the first that were set aside.
local last_leases = 0
local function count_others()
  for _, range in ipairs({ { '-inf', whole(now) }, { AFTER, '+inf' } }) do
    local spent = redis.call('ZRANGE', key_exhausted(), range[1], range[2], 'BYSCORE', 'LIMIT', 0, 500)
    for _, job_id in ipairs(spent) do
      local job = read_job(job_id)
      if job.exists and covers(job.project) and (wanted == '' or wanted == job.kind) then
        local held_now = job.state == 'claimed' and job.lease_until > now
        if held_now then last_leases = last_leases + 1 else total.exhausted = total.exhausted + 1 end
      end
    end
    if #spent == 500 then partial = 'partial' end
  end
  for _, job_id in ipairs(redis.call('ZRANGE', key_damaged(), 0, 99)) do
    local job = read_job(job_id)
    if job.exists and covers(job.project) and (wanted == '' or wanted == job.kind) then
      total.damaged = total.damaged + 1
    end
  end
end

-- Tell whether the counts know of jobs in the principal's projects.
local function has_backlog()
  if wanted ~= '' then return false end
  for _, project in ipairs(granted) do
    if (tonumber(redis.call('HGET', key_backlog(), 'jobs:' .. project)) or 0) > 0 then return true end
  end
end

local limits = redis.call('HGETALL', key_limits())
for n = 1, #limits, 2 do limit_of[limits[n]] = tonumber(limits[n + 1]:match('^%d+$')) end
local with_work, seen, missed, first_held, first_later = projects_with_work(wanted), {}, nil, nil, nil
for _, project in ipairs(with_work) do seen[project] = true end
find_pairs(with_work)
table.sort(pairs_, function(a, b) return a.since < b.since end)
for _, pair in ipairs(pairs_) do
  if pair.due > 0 then word_of_due(pair) else word_of_later(pair) end
  if pair.word == 'claimable' and seen[pair.project] then return reply('claimable', nil, pair.job_id) end
  if pair.word == 'claimable' then missed = missed or pair
  elseif pair.due > 0 and pair.word ~= 'all_leased' then first_held = first_held or pair
  else first_later = first_later or pair end
end
if missed then
  missed.word = 'unindexed'
  return reply(missed.word)
end
if first_held then return reply(first_held.word, first_held.ends) end
count_others()
if first_later then
  local word = leased == 0 and delayed > 0 and 'all_delayed' or delayed == 0 and 'all_leased' or 'none_due'
  return reply(word, first_later.ends)
end
if last_leases > 0 then return reply('all_leased') end
if total.exhausted > 0 then return reply('all_exhausted') end
if total.damaged > 0 then return reply('damaged') end
if has_backlog() then return reply('unindexed') end
local index = wanted == '' and key_projects() or key_projects_of(wanted)
return reply(not star and redis.call('ZCARD', index) > 0 and 'other_projects' or 'nothing_queued')
