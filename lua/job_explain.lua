#!lua flags=no-writes
-- Tell by one word whether the caller could claim a covered job now, and if not, why not.
-- Request: 'operator' or ''; job_id
-- Reply:   server time, the word, until when that holds ('' when no time changes it), since when it is claimable, how
--          many jobs stand before it, the kind's limit, attempts, kind, project, owner, holder, one
--          principal who may claim it ('' when none was found), 'partial' when not all principals were looked at, and
--          a list of the words that hold it back besides
-- Refuses: UNAUTHENTICATED, JOB_NOT_FOUND
-- Touches: principal, principals, profile, drained, job, payload, ready, kinds, projects, projects_of, running, limits,
--          token
-- Cost:    O(log N + P): N jobs of the same project and kind, P principals looked at, for an operator: at most 1,000
-- Again:   how it is then
-- Pieces:  clock, call, profile, token, caller, ready, job, sound, scope
local job_id = ARGV[8]
local operator = ARGV[7] == 'operator' and not presented

-- check
local job = read_job(job_id)
if not job.exists or not covers(job.project) then return refuse('JOB_NOT_FOUND') end
local limit = (redis.call('HGET', key_limits(), job.kind) or ''):match('^%d+$') or ''
local since, before, claimer, partial, besides = '', '', '', '', {}

-- Tell whether the indexes above show the earliest job of the same project and kind as it is.
local function shown_above()
  local function shows(index, name, head)
    return head[1] and redis.call('ZSCORE', index, head[1]:sub(1, SEQ) .. name) == head[2]
  end
  local head = earliest(key_ready(job.project, job.kind))
  return shows(key_kinds(job.project), job.kind, head) and shows(key_projects_of(job.kind), job.project, head)
    and shows(key_projects(), job.project, earliest(key_kinds(job.project)))
end

-- Tell whether as many jobs of this kind run as may, and when they are fewer, should they expire: an instant that is
-- told only of a lease that is covered.
local function is_full()
  local from = '(' .. whole(now)
  local beyond = limit ~= '' and redis.call('ZCOUNT', key_running(job.kind), from, '+inf') - tonumber(limit) or -1
  if beyond < 0 then return false end
  local ending = redis.call('ZRANGE', key_running(job.kind), from, '+inf', 'BYSCORE', 'LIMIT', beyond, 1, 'WITHSCORES')
  local project = redis.call('HGET', key_job(ending[1]), 'project')
  return true, project and covers(project) and tonumber(ending[2])
end

local function is_drained(name) return profile.drained and redis.call('HEXISTS', key_drained(), name) == 1 end

-- A star's claim considers the projects longest in wait only, those that are drained left out.
local function behind_others()
  local most, considered = STAR_PROJECTS + (profile.drained and redis.call('HLEN', key_drained()) or 0), 0
  local index = key_projects_of(job.kind)
  for _, member in ipairs(redis.call('ZRANGE', index, '-inf', whole(now), 'BYSCORE', 'LIMIT', 0, most)) do
    local project = member:sub(SEQ + 1)
    if project == job.project then return considered >= STAR_PROJECTS end
    if not is_drained('project:' .. project) then considered = considered + 1 end
  end
  return true
end

-- Look for a principal who may claim it: one with the very grant before a star, who may have to look elsewhere first.
-- Give the word of what is in everybody's way, if anything is.
local function nobody()
  local all, star_found, drained_found = redis.call('ZRANGE', key_principals(), 0, 999), nil, false
  for _, of in ipairs(all) do
    local found = redis.call('HMGET', key_principal(of), 'state', 'drained', 'grant:' .. job.project, 'grant:*')
    if found[1] == 'live' and (found[3] or found[4]) then
      if found[2] then drained_found = true
      elseif found[3] then claimer = of return nil
      else star_found = star_found or of end
    end
  end
  if redis.call('ZCARD', key_principals()) > #all then partial = 'partial' end
  if star_found and behind_others() then return 'behind_other_projects' end
  claimer = star_found or ''
  if star_found then return nil end
  return drained_found and 'principal_drained' or 'no_principal_covers'
end

-- What operators have set against it, and who there is to claim it, as words, the widest first.
local function holds()
  local words = {}
  local function add(word) words[#words + 1] = word or nil end
  if profile.paused then add('profile_paused') end
  if not operator and redis.call('HEXISTS', key_principal(client_id), 'drained') == 1 then add('principal_drained') end
  if not operator and is_drained('holder:' .. holder) then add('holder_drained') end
  if is_drained('project:' .. job.project) then add('project_drained') end
  if limit == '0' then add('kind_paused') end
  if operator then add(nobody()) end
  return words
end

local function because(word, until_)
  return { whole(now), word, until_ and whole(until_) or '', since, before, limit, whole(job.attempts), job.kind,
    job.project, job.owner, redis.call('HGET', key_job(job_id), 'holder') or '', claimer, partial, besides }
end

if job.terminal then return because('terminal') end
local length = redis.pcall('STRLEN', key_payload(job_id))
local failed = type(length) == 'table' and length.err
if failed and not failed:find('WRONGTYPE', 1, true) then return length end -- a right is missing, not the payload
local is_cut = job.bytes > 0 and length ~= job.bytes
if not is_sound(job) or failed or is_cut then return because('damaged') end
besides = holds()
if job.state == 'claimed' and job.lease_until > now then return because('leased', job.lease_until) end
if job.attempts >= MAX_ATTEMPTS then return because('exhausted') end
local member = entry(job.seq, job_id)
local at = redis.call('ZSCORE', key_ready(job.project, job.kind), member)
local due_at = job.state == 'queued' and tonumber(job.due_at) or 0
if at and due_at > now then return because('delayed', due_at) end
if not at or tonumber(at) > now or not shown_above() then return because('unindexed') end
since = at
before = whole(redis.call('ZRANK', key_ready(job.project, job.kind), member))
if besides[1] then return because(table.remove(besides, 1)) end
local full, until_ = is_full()
if full then return because('kind_full', until_) end
if not operator and star and behind_others() then return because('behind_other_projects') end
return because('claimable')
