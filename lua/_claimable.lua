-- What the caller may claim now: its grants; what is drained; and the kinds that are held back because as many of
-- them run as may, or none may.
local MANY_GRANTS, MANY_PROJECTS = 8, 256
local facts, grant_count, drained, drained_names, held, asked, room = {}, 0, {}, 0, {}, {}, {}
local firsts = {} -- of a project, once read: the two that stand first among what was asked for

local function read_principal()
  local principal = redis.call('HGETALL', key_principal(client_id))
  for n = 1, #principal, 2 do
    facts[principal[n]] = principal[n + 1]
    if principal[n]:sub(1, 6) == 'grant:' then grant_count = grant_count + 1 end
  end
  local names = profile.drained and redis.call('HGETALL', key_drained()) or {}
  for n = 1, #names, 2 do drained[names[n]] = true end
  drained_names = #names / 2
  return facts.state == 'live'
end

-- Tell whether the caller itself claims nothing new, whatever there is.
local function is_drained() return facts.drained or drained['holder:' .. holder] end

local function hold_when_full(kind)
  if not room[kind] or room[kind] > 0 then return end
  held[kind] = true
  held[#held + 1] = kind
end

local function hold(kind, most)
  most = most and tonumber(most:match('^%d+$')) -- what was edited to no number holds nothing back
  room[kind] = most and most - redis.call('ZCOUNT', key_running(kind), '(' .. whole(now), '+inf')
  hold_when_full(kind)
end

-- Find out, once, which of the kinds asked for are held back ('' asks for any).
local function find_held(wanted)
  asked[wanted] = true
  if wanted ~= '' then return hold(wanted, redis.call('HGET', key_limits(), wanted)) end
  local limits = redis.call('HGETALL', key_limits())
  for n = 1, #limits, 2 do hold(limits[n], limits[n + 1]) end
end

-- Give the kind to take from a project: the wanted one, or the one whose earliest job has stood longest.
local function kind_in(project, wanted)
  if wanted ~= '' then return wanted end
  if #held == 0 then
    local head = firsts[project] or first_two(key_kinds(project))
    return head[1] and head[1]:sub(SEQ + 1)
  end
  local due = redis.call('ZRANGE', key_kinds(project), '-inf', whole(now), 'BYSCORE', 'LIMIT', 0, #held + 1)
  for n = 1, #due do
    local kind = due[n]:sub(SEQ + 1)
    if not held[kind] then return kind end
  end
end

local function without_held(entries, most)
  local found = {}
  for n = 1, #entries do
    local project = entries[n]:sub(SEQ + 1)
    if #found < most and not drained['project:' .. project] and kind_in(project, '') then
      found[#found + 1] = project
    end
  end
  return found
end

-- The same for a star principal where kinds are held: look past projects that have nothing else, a thousand at a time.
-- The last entry that was seen before, and the last that is, if more are due: each with its instant before it.
local look_behind, seen_to

local function place_of(member) return redis.call('ZSCORE', key_projects(), member) .. ' ' .. member end

-- An entry that has moved since does not tell where the look ended, but its instant does.
local function behind(seen)
  local index, instant, member = key_projects(), seen:match('^(%S+) (.*)$')
  if redis.call('ZSCORE', index, member) == instant then return redis.call('ZRANK', index, member) + 1 end
  return redis.call('ZCOUNT', index, '-inf', '(' .. instant)
end

local function star_projects_past_held()
  local from = look_behind and behind(look_behind) or 0
  local entries = redis.call('ZRANGE', key_projects(), from, from + 999)
  seen_to = redis.call('ZCOUNT', key_projects(), '-inf', whole(now)) > from + 1000 and place_of(entries[1000]) or nil
  return without_held(entries, STAR_PROJECTS)
end

-- Of a caller with many grants: pick those among all projects with due work, when these are few; else give nothing.
local function covered_of_few(wanted, index)
  local due = redis.call('ZRANGE', index, '-inf', whole(now), 'BYSCORE', 'LIMIT', 0, MANY_PROJECTS + 1)
  if #due > MANY_PROJECTS then return end
  local found = {}
  for _, member in ipairs(due) do
    local project = member:sub(SEQ + 1)
    local covered = facts['grant:' .. project] and not drained['project:' .. project]
    if covered and (#held == 0 or kind_in(project, wanted)) then found[#found + 1] = project end
  end
  return found
end

local function projects_with_due(wanted)
  local found = {}
  firsts = {}
  if held[wanted] or is_drained() then return found end
  local index = wanted == '' and key_projects() or key_projects_of(wanted)
  if facts['grant:*'] then
    if wanted == '' and #held > 0 then return star_projects_past_held() end
    local most = STAR_PROJECTS + drained_names
    for _, member in ipairs(redis.call('ZRANGE', index, '-inf', whole(now), 'BYSCORE', 'LIMIT', 0, most)) do
      local project = member:sub(SEQ + 1)
      if #found < STAR_PROJECTS and not drained['project:' .. project] then found[#found + 1] = project end
    end
    return found
  end
  local few = grant_count > MANY_GRANTS and covered_of_few(wanted, index)
  if few then return few end
  for field in pairs(facts) do
    if field:sub(1, 6) == 'grant:' then
      local project = field:sub(7)
      local head = first_two(wanted == '' and key_kinds(project) or key_ready(project, wanted))
      firsts[project] = head
      local due = head[1] and tonumber(head[2]) <= now
      due = due and not drained['project:' .. project]
      if due and (#held == 0 or kind_in(project, wanted)) then found[#found + 1] = project end
    end
  end
  return found
end

-- Give the projects that the caller covers and that have claimable work of the wanted kind.
local function projects_with_work(wanted)
  local found = projects_with_due(wanted)
  if asked[wanted] or not found[1] then return found end
  find_held(wanted)
  return #held == 0 and found or projects_with_due(wanted)
end
