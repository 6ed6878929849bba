-- Taking a job under a lease: whose turn it is, what the index leads to, and the writing.
local wanted, lease = ARGV[7], tonumber(ARGV[8]) -- a kind ('' for any), milliseconds
local lease_until = whole(now + lease)

-- Byte order, for Lua's own order of strings follows the server's locale.
local function comes_before(a, b)
  for n = 1, math.min(#a, #b) do
    local x, y = a:byte(n), b:byte(n)
    if x ~= y then return x < y end
  end
  return #a < #b
end

-- When each of some projects was served last. Of many in a small hash all are read: it is searched anew for each field.
local function served_at(projects)
  local served = {}
  if #projects > 16 and redis.call('HLEN', key_turns()) <= 512 then
    local all = redis.call('HGETALL', key_turns())
    for n = 1, #all, 2 do served[all[n]] = tonumber(all[n + 1]) end
  else
    local found = redis.call('HMGET', key_turns(), unpack(projects))
    for n = 1, #projects do served[projects[n]] = tonumber(found[n]) end
  end
  return served
end

-- Give a function that tells whether one project's turn is before another's: served longest ago, never served first,
-- then by name.
local function order_of(projects)
  local served = served_at(projects)
  return function(a, b)
    local x, y = served[a] or 0, served[b] or 0
    if x ~= y then return x < y end
    return comes_before(a, b)
  end
end

local function whose_turn(projects)
  if #projects < 2 then return projects[1] end
  local before, best = order_of(projects), projects[1]
  for n = 2, #projects do
    if before(projects[n], best) then best = projects[n] end
  end
  return best
end

-- Tell whether an entry of the index leads to a job that can be claimed as it says.
local function leads_to(job, member, job_id, project, kind)
  return is_sound(job) and job.project == project and job.kind == kind and job.attempts < MAX_ATTEMPTS
    and entry(job.seq, job_id) == member
end

-- Check the payload against its recorded length, so that a lost payload never runs as an empty one.
local function is_whole(job, payload) return job.bytes == 0 or #(payload or '') == job.bytes end

local aside = {}

-- A hash edited beyond use must not block what stands behind it.
local function set_aside(job_id, project, kind, head)
  redis.call('ZADD', key_damaged(), whole(now), job_id)
  carry_up(project, kind, place(key_ready(project, kind), head[1]))
  aside[#aside + 1] = job_id
end

-- Wake somebody for the job behind the claimed one, unless that was done when it was put there.
local function pass_on(member, project, kind)
  if not waited_for(kind) then return end
  local following = read_job(member:sub(SEQ + 1))
  if following.state ~= 'queued' or following.due_at ~= '' then wake(project, kind) end
end

-- Count that one more job of a kind runs.
local function take_room(kind)
  room[kind] = room[kind] and room[kind] - 1
  hold_when_full(kind)
end

-- Take over or claim a job: the feed and the job itself. Its places in the indexes are the script's to change.
local function take(job_id, job, payload)
  local attempts, claimed_fence = job.attempts + 1, whole(math.max((tonumber(job.fence) or 0) + 1, now))
  local tries = whole(attempts)
  local prev, takeover = job.last_event, job.state == 'claimed'
  local number = next_event(takeover and 2 or 1)
  if takeover then
    prev = record(number - 1, 'job.reclaimed', job_id, { project = job.project, reason = job.owner, prev = prev })
  end
  local event = record(number, 'job.claimed', job_id, { project = job.project, from = job.state, to = 'claimed',
    attempts = tries, fence = claimed_fence, prev = prev })
  redis.call('HSET', key_job(job_id), 'state', 'claimed', 'owner', client_id, 'holder', holder,
    'lease_until', lease_until, 'attempts', tries, 'fence', claimed_fence,
    'changed_at', at_now, 'last_event', event)
  if job.due_at ~= '' then redis.call('HDEL', key_job(job_id), 'due_at') end
  take_room(job.kind)
  return { job_id, job.kind, payload or '', lease_until, tries, claimed_fence,
    event = event, last = attempts >= MAX_ATTEMPTS }
end

-- Read what an entry of the index leads to: the job and its payload when it can be claimed as the entry says; else set
-- it aside, or right a wrong entry, and give nothing. A right that the Redis user lacks is an error of the call.
local lacking

local function claimable(head, project, kind)
  local job_id = head[1]:sub(SEQ + 1)
  local job, payload = read_job(job_id), redis.pcall('GET', key_payload(job_id))
  local failed = type(payload) == 'table' and payload.err
  if failed and not failed:find('WRONGTYPE', 1, true) then
    lacking = payload
    return
  end
  local sound = not failed and is_whole(job, payload)
  if not sound or not leads_to(job, head[1], job_id, project, kind) then
    set_aside(job_id, project, kind, head)
  elseif job.state == 'claimed' and job.lease_until > now then
    stand(job_id, job.seq, project, kind, job.lease_until) -- the entry was wrong; the lease is live
  else
    return job_id, job, payload
  end
end

local function win(job_id, job, payload, two, many_projects)
  local claim, at = take(job_id, job, payload), now + lease
  redis.call('ZADD', key_running(job.kind), whole(at), job_id)
  local following, following_at = stand(job_id, job.seq, job.project, job.kind, not claim.last and at or nil, two)
  if claim.last then redis.call('ZADD', key_exhausted(), whole(at), job_id) end
  redis.call('HSET', key_turns(), job.project, claim.event)
  if following == entry(job.seq, job_id) then following = nil end
  if following and tonumber(following_at) <= now + WAIT_LOOK then pass_on(following, job.project, job.kind) end
  return claim, wanted == '' or many_projects or following and tonumber(following_at) <= now
end

-- Claim the one job whose turn it is; give the claim, and whether there may be more.
local function claim_one()
  for _ = 1, 100 do
    local projects = projects_with_work(wanted)
    local project = whose_turn(projects)
    if not project then return nil end
    local kind = kind_in(project, wanted)
    local head = wanted ~= '' and firsts[project] or kind and first_two(key_ready(project, kind)) or {}
    if not head[1] or tonumber(head[2]) > now then
      mend_above(project, kind)
    else
      local job_id, job, payload = claimable(head, project, kind)
      if job_id then return win(job_id, job, payload, head, #projects > 1) end
      if lacking then return nil end
    end
  end
  if aside[1] then seen_to = look_behind or '' end -- there may be more that is damaged, and sound jobs behind
end

-- Give a claim that was made before, as long as its lease is live and nobody has claimed the job since; else nothing.
local function claimed_before(answer)
  local job_id, claimed_fence = answer:match('^(.+)/(%d+)$')
  local job = redis.call('HMGET', key_job(job_id),
    'state', 'fence', 'lease_until', 'kind', 'attempts', 'project')
  local covered = facts['grant:*'] or facts['grant:' .. (job[6] or '')]
  if job[1] ~= 'claimed' or job[2] ~= claimed_fence or (tonumber(job[3]) or 0) <= now or not covered then return end
  return { job_id, job[4], redis.call('GET', key_payload(job_id)) or '', job[3], job[5], job[2] }
end
