#!lua flags=no-writes
-- List the lanes the caller may see, newest first.
-- Request: filters: quorum_id, 'project' when the next one filters, project, 'state' when the next one filters, state; limit;
--          optionally 'operator' and the sequence number to list below ('' for the newest)
-- Reply:   a list of lanes, each the eleven facts of an entry in the contract's order; for an operator, the server time
--          and that list, with each lane's sequence number appended
-- Refuses: UNAUTHENTICATED
-- Touches: token, principal, joined, quorum, lane, lanes, newest
-- Cost:    O(Q + L log Q): Q quorums the caller joined (one scope for conductors and stars), L the limit; O(5 Q + L log Q)
--          while `newest` does not know of every lane; O(Q log Q) where few quorums have lanes of the state asked for
-- Again:   the lanes as they are then
-- Pieces:  clock, call, token, newest
local has_quorum, quorum_id, has_project, project, has_state, state, limit =
  ARGV[7] == 'quorum_id', ARGV[8], ARGV[9] == 'project', ARGV[10], ARGV[11] == 'state', ARGV[12], tonumber(ARGV[13])
local operator = ARGV[14] == 'operator'
local below = operator and ARGV[15] ~= '' and ARGV[15]
local FACTS = { 'quorum_id', 'project', 'state', 'review_state', 'merge_state', 'assignee', 'task_id',
  'result_commit', 'created_at', 'changed_at' }
local FEW = 8 -- quorums whose indexes are opened without a look at `newest`
local TOGETHER = 1000 -- numbers that one command gives

-- check
local principal = redis.call('HMGET', key_principal(client_id), 'state', 'conductor', 'grant:*')
if operator and presented then return refuse('UNAUTHENTICATED') end
if not operator and principal[1] ~= 'live' then return refuse('UNAUTHENTICATED') end
local sees_all = operator or principal[2] == '1' or principal[3]

-- Give the scopes to read: of which sort they are, and their names.
local function scopes()
  local quorum_project = has_quorum and redis.call('HGET', key_quorum(quorum_id), 'project')
  if sees_all then
    if not has_quorum then return has_project and 'project' or 'all', { has_project and project or '' } end
    local fits = quorum_project and (not has_project or quorum_project == project)
    return 'quorum', fits and { quorum_id } or {}
  end
  local joined, found, covered = redis.call('HGETALL', key_joined(client_id)), {}, {}
  for n = 1, #joined, 2 do
    local quorum, of_project = joined[n], joined[n + 1]
    if (not has_quorum or quorum == quorum_id) and (not has_project or of_project == project) then
      if covered[of_project] == nil then
        covered[of_project] = redis.call('HEXISTS', key_principal(client_id), 'grant:' .. of_project) == 1
      end
      if covered[of_project] then found[#found + 1] = quorum end
    end
  end
  return 'quorum', found
end

-- A heap, newest on top. An entry is the head of an index, { seq, lane_id, index, rank }, or stands for all indexes of a
-- quorum that were not opened yet: { seq of its newest lane, false, name }.
local heap = {}

local function sink(n)
  while true do
    local child = 2 * n
    if not heap[child] then return end
    if heap[child + 1] and heap[child + 1][1] > heap[child][1] then child = child + 1 end
    if heap[n][1] >= heap[child][1] then return end
    heap[n], heap[child] = heap[child], heap[n]
    n = child
  end
end

local function put(entry)
  local n = #heap + 1
  heap[n] = entry
  while n > 1 do
    local parent = math.floor(n / 2)
    if heap[parent][1] >= heap[n][1] then return end
    heap[n], heap[parent] = heap[parent], heap[n]
    n = parent
  end
end

local function take()
  local top, last = heap[1], table.remove(heap)
  if heap[1] then
    heap[1] = last
    sink(1)
  end
  return top
end

local function head(index, rank)
  local found = redis.call('ZRANGE', index, rank, rank, 'REV', 'WITHSCORES')
  return found[1] and { tonumber(found[2]), found[1], index, rank }
end

local kind_of_scope, names = scopes()
local beginnings = {} -- of the names of the indexes, for a thousand quorums have five thousand
for n, of_state in ipairs(has_state and { state } or LANE_STATES) do
  beginnings[n] = key_lanes(of_state, kind_of_scope, '')
end

local function open(name, add)
  for n = 1, #beginnings do
    local index = beginnings[n] .. name
    local found = head(index, below and redis.call('ZCOUNT', index, below, '+inf') or '0')
    if found then add(found) end
  end
end

-- Tell whether `newest` can be asked, and is worth it.
local function may_wait()
  local known, there
  if #names > FEW then known, there = lanes_known() end
  return known and known == there
end

-- Put into the heap, in any order, what no newer lane can hide behind.
local function add(entry) heap[#heap + 1] = entry end
if may_wait() then
  for from = 1, #names, TOGETHER do
    local upto = math.min(from + TOGETHER - 1, #names)
    local seqs = redis.call('ZMSCORE', key_newest(), unpack(names, from, upto))
    for n = from, upto do
      local seq = seqs[n - from + 1]
      if seq then add({ tonumber(seq), false, names[n] }) end
    end
  end
else
  for n = 1, #names do open(names[n], add) end
end
for n = math.floor(#heap / 2), 1, -1 do sink(n) end

local lanes = {}
while heap[1] and #lanes < limit do
  local top = take()
  if not top[2] then
    open(top[3], put)
  else
    local found = redis.call('HMGET', key_lane(top[2]), unpack(FACTS))
    local lane = { top[2] }
    for n = 1, #FACTS do lane[n + 1] = found[n] or '' end
    if operator then lane[#lane + 1] = whole(top[1]) end
    if found[1] then lanes[#lanes + 1] = lane end
    local following = head(top[3], top[4] + 1)
    if following then put(following) end
  end
end
if operator then return { whole(now), lanes } end
return lanes
