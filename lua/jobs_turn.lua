#!lua flags=allow-oom
-- End some claimed jobs and claim others in their place: each as job_complete, job_release and job_claim would by itself.
-- Request: kind ('' for any), lease in milliseconds, how many to claim, at most 25; for each ending, at most 25, job_id,
--          outcome (completed, failed, released), fence, result_ref, reason, milliseconds of delay
-- Reply:   for each ending '', 'idempotent' or 'replay' where it was so, or its refusal: a code and 'refused';
--          for each claim job_id, kind, payload, lease_until, attempts, fence; ids set aside as damaged;
--          'more' when there may be more; 'replay' when it answers a repeat
-- Refuses: UNAUTHENTICATED, REQUEST_ID_REUSED
-- Touches: token, principal, drained, replay, backlog, ready, kinds, projects, projects_of, turns, job, payload, exhausted,
--          damaged, limits, running, waiting, waiter, wake, watched, profile, history
-- Cost:    O(G + (E + C) log N): G the caller's grants (at most 1,000; 64 projects for a star), E the endings, C the
--          claims, N jobs of a project and kind; as job_claim without a kind where kinds are held
--          back, but 2,000 for a star
-- Again:   under the same request id the same claims, of those that are live and current, and none beside; the endings
--          are 'idempotent' or a 'replay'; nothing written
-- Pieces:  clock, call, profile, unpaused, token, event, count, ended, ready, gather, waiter, wake, running,
--          claimable, anywhere, job, sound, ending, release, give_back, claim
local SIZE, FIRST = 6, 10 -- arguments of an ending, and the first of the first
local MOST_BYTES = 1048576 -- of payloads, from which on no more is claimed
local count = tonumber(ARGV[9])
local endings = (#ARGV - FIRST + 1) / SIZE
local moves = endings + count

-- check
if not read_principal() then return refuse('UNAUTHENTICATED') end
local reused = recall_each(moves)
if reused then return reused end
local repeated = next(known) ~= nil

-- write
local backlogs, over, exhausted, released = {}, {}, {}, {}
local claims, begun, turns, taken, bytes = {}, {}, {}, {}, 0

local function drop(index, members) redis.call('ZREM', index, unpack(members)) end

local function put(index, entries) redis.call('ZADD', index, unpack(entries)) end

local function list_of(lists, name)
  lists[name] = lists[name] or {}
  return lists[name]
end

local function release(job_id, job, covered, its_fence, reason, delay)
  if known[request_id] then return 'replay' end
  local code = refusal_to_release(job, its_fence, facts.conductor == '1', covered)
  if code then return code .. ' refused' end
  delay = tonumber(delay) or 0
  give_back(job_id, job, delay, reason)
  released[#released + 1] = { entry(job.seq, job_id), job, delay }
  remember_move('-', '')
  return ''
end

local function let_go(job_id, outcome, its_fence, result_ref, reason, delay)
  local job = read_job(job_id)
  local covered = facts['grant:*'] or facts['grant:' .. job.project]
  if outcome == 'released' then return release(job_id, job, covered, its_fence, reason, delay) end
  local code = answer_to_end(job, outcome, its_fence, facts.conductor == '1', covered)
  if code == 'idempotent' then return code end
  if code then return code .. ' refused' end
  local backlog = backlogs[job.project] or read_backlog(job.project)
  write_end(job_id, job, outcome, result_ref, reason)
  backlog.jobs, backlog.bytes = backlog.jobs - 1, backlog.bytes - job.bytes
  backlogs[job.project] = backlog
  if job.attempts < MAX_ATTEMPTS then
    let_stand(entry(job.seq, job_id), job.project, job.kind, nil)
  else
    exhausted[#exhausted + 1] = job_id
  end
  local ids = list_of(over, job.kind)
  ids[#ids + 1] = job_id
  return ''
end

local function end_all()
  local answers = make_each(let_go, FIRST, SIZE, moves)
  for _, backlog in pairs(backlogs) do safely(count_backlog, backlog, 0, 0) end
  for _, pair in ipairs(gathered()) do safely(place_all, pair) end
  if exhausted[1] then safely(drop, key_exhausted(), exhausted) end
  for kind, ids in pairs(over) do safely(drop, key_running(kind), ids) end
  return answers
end

-- A project's entries over its kinds, earliest first. What stands in a kind is read when its first is the next.
local function list_in(project, kind, share)
  return { kind = kind, entries = redis.call('ZRANGE', key_ready(project, kind), 0, share, 'WITHSCORES'), at = 1 }
end

local function queue_of(project, share)
  local queue = { project = project, share = share, heads = {}, next = 1, lists = {}, given = 0 }
  if wanted ~= '' then
    queue.lists[1] = list_in(project, wanted, share)
  else
    local most = share + #held
    queue.heads = redis.call('ZRANGE', key_kinds(project), 0, most, 'WITHSCORES')
    queue.cut = #queue.heads > 2 * most
  end
  return queue
end

local function next_list(queue)
  local best
  repeat
    best = nil
    for _, list in ipairs(queue.lists) do
      local member, instant = list.entries[list.at], list.entries[list.at + 1]
      if member and not held[list.kind]
        and (not best or stands_before(instant, member, best.entries[best.at + 1], best.entries[best.at])) then
        best = list
      end
    end
    local head, instant = queue.heads[queue.next], queue.heads[queue.next + 1]
    local fresh = head and (not best or stands_before(instant, head, best.entries[best.at + 1], best.entries[best.at]))
    if fresh then
      queue.lists[#queue.lists + 1] = list_in(queue.project, head:sub(SEQ + 1), queue.share)
      queue.next = queue.next + 2
    end
  until not fresh
  local unread = queue.cut and not queue.heads[queue.next]
  for _, list in ipairs(queue.lists) do
    unread = unread or not held[list.kind] and not list.entries[list.at] and #list.entries > 2 * queue.share
  end
  return best, unread or queue.given >= queue.share
end

-- Claim a job that the index leads to, and let it stand again where its lease ends.
local function claim_job(member, job_id, job, payload)
  as_move(endings + #claims + 1, moves)
  local claim, at = take(job_id, job, payload), now + lease
  claims[#claims + 1] = claim
  taken[member], bytes = true, bytes + #(payload or '')
  remember_move(call, job_id .. '/' .. claim[6])
  let_stand(member, job.project, job.kind, not claim.last and at or nil)
  if claim.last then redis.call('ZADD', key_exhausted(), whole(at), job_id) end
  turns[job.project] = claim.event
  local ran = list_of(begun, job.kind)
  ran[#ran + 1] = lease_until
  ran[#ran + 1] = job_id
end

-- Claim those that stand first, the projects in turn; tell whether there may be more.
local function claim_in_turn(projects)
  if projects[2] then table.sort(projects, order_of(projects)) end
  local share, queues, more = math.min(count, math.ceil(2 * count / #projects)), {}, #projects > count
  local opened = math.min(#projects, count)
  for n = 1, opened do queues[n] = queue_of(projects[n], share) end
  local n = 1
  while queues[1] and #claims < count and bytes < MOST_BYTES and not lacking do
    local queue = queues[n]
    local list, cut = next_list(queue) -- cut: what stands behind it was not read
    local due = list and tonumber(list.entries[list.at + 1]) <= now
    if due and not cut then
      local job_id, job, payload = claimable({ list.entries[list.at] }, queue.project, list.kind)
      if job_id then
        claim_job(list.entries[list.at], job_id, job, payload)
        queue.given, n = queue.given + 1, n + 1
      end
      list.at = list.at + 2
    else
      more = more or cut and (due or not list)
      table.remove(queues, n)
      if opened < #projects then
        opened = opened + 1
        queues[#queues + 1] = queue_of(projects[opened], share)
      end
    end
    if n > #queues then n = 1 end
  end
  for _, queue in ipairs(queues) do
    local list, cut = next_list(queue)
    more = more or cut and not list or list and tonumber(list.entries[list.at + 1]) <= now
  end
  return more
end

local function note_turns(served) redis.call('HSET', key_turns(), unpack(served)) end

local function place_claims()
  for kind, ran in pairs(begun) do
    safely(put, key_running(kind), ran)
    begun[kind] = #ran / 2
  end
  local served = {}
  for project, event in pairs(turns) do
    served[#served + 1] = project
    served[#served + 1] = event
  end
  if served[1] then safely(note_turns, served) end
  for _, pair in ipairs(gathered()) do
    local _, following, following_at = safely(place_all, pair)
    if following and not taken[following] and tonumber(following_at) <= now + WAIT_LOOK then
      safely(pass_on, following, pair.project, pair.kind)
    end
  end
end

local function claim_all()
  local projects = projects_with_work_anywhere(wanted)
  if not projects[1] then return false end
  local more = safely(claim_in_turn, projects)
  place_claims()
  if claims[1] or call_failed or lacking then return more end
  as_move(endings + 1, moves)
  claims[1], more = claim_one() -- what stood first could not be claimed, and is mended
  if claims[1] then remember_move(call, claims[1][1] .. '/' .. claims[1][6]) end
  return more
end

local function claim_again()
  for n = endings + 1, moves do
    as_move(n, moves)
    claims[#claims + 1] = known[request_id] and claimed_before(known[request_id])
  end
end

local answers, more = end_all(), false
if repeated then
  safely(claim_again)
elseif count > 0 then
  more = safely(claim_all)
end
safely(end_run)
for kind, ids in pairs(over) do
  for _ = 1, #ids - (begun[kind] or 0) do
    if not safely(wake_for_room, kind) then break end
  end
end
for _, one in ipairs(released) do
  if not taken[one[1]] then safely(offer, one[2], one[3]) end
end
if not repeated then keep_answers() end
if call_failed or lacking then return call_failed or lacking end

local flat = {}
for n = 1, #claims do
  for field = 1, 6 do flat[#flat + 1] = claims[n][field] end
end
return { answers, flat, table.concat(aside, ' '), (more or repeated) and 'more' or '', repeated and 'replay' or '' }
