-- Lists the lanes that the caller may see, newest first. Merges the sorted sets that index lanes by state.
-- Flags:     no-writes
-- Arguments: three (name, value) pairs, for the filters quorum_id, project and state, with '' as an unused one's name;
--            limit; optionally a cursor, to list only the lanes whose `seq` is lower
-- Reply:     server time; per lane: its ID and FIELDS
-- Cost:      O(Q + limit * log Q) for a caller in Q quorums; O(Q log Q) if few of them have lanes in the given state
local Auth = require('lib.auth')
local Heap = require('lib.heap')
local Lanes = require('lib.lanes')
local Limits = require('limits')
local Script = require('entry.script')

local call = redis.call
local FIELDS = {
  'quorum_id',
  'project',
  'state',
  'review_state',
  'merge_state',
  'assignee',
  'task_id',
  'result_commit',
  'created_at',
  'changed_at',
  'branch',
  'seq',
}
local MAX_UNPACK = 1000

-- Chooses the lane indexes to read, given the filters and the caller's rights. Returns their scope ('all', 'project' or
-- 'quorum'), and a list of names in that scope, such as quorum IDs.
local function find_scopes(ctx, quorum_id, project)
  if Lanes.sees_all(ctx) then
    if not quorum_id then
      return project and 'project' or 'all', { project or '' }
    end
    local matches = not project or call('HGET', ctx.prefix .. 'quorum:' .. quorum_id, 'project') == project
    return 'quorum', matches and { quorum_id } or {}
  end
  local joined = call('HGETALL', ctx.prefix .. 'joined:' .. ctx.actor)
  local quorums = {}
  for n = 1, #joined, 2 do
    local joined_id = joined[n]
    local joined_project = joined[n + 1]
    local matches = (not quorum_id or joined_id == quorum_id) and (not project or joined_project == project)
    if matches and Auth.granted(ctx, joined_project) then
      quorums[#quorums + 1] = joined_id
    end
  end
  return 'quorum', quorums
end

-- Returns a heap with a placeholder for each quorum in `names` that has lanes, scored by its newest lane. The merge
-- reads a quorum's indexes only when its placeholder reaches the top. A single name needs no ordering, so its score is
-- not looked up. That case includes the scopes 'all' and 'project', which always have one name.
local function build_placeholders(ctx, names)
  if #names == 1 then
    return { { score = math.huge, name = names[1] } }
  end
  local placeholders = {}
  for first = 1, #names, MAX_UNPACK do
    local last = math.min(first + MAX_UNPACK - 1, #names)
    for n, seq in ipairs(call('ZMSCORE', ctx.prefix .. 'newest', unpack(names, first, last))) do
      if seq then
        placeholders[#placeholders + 1] = { score = tonumber(seq), name = names[first + n - 1] }
      end
    end
  end
  return Heap.build(placeholders)
end

local function read_row(ctx, lane_id)
  local values = Lanes.read_fields(ctx, lane_id, FIELDS)
  return values[1] ~= '' and { lane_id, unpack(values) } or nil
end

return Script.query(function(ctx, by_quorum, quorum_id, by_project, project, by_state, state, limit, below)
  local scope, names = find_scopes(ctx, by_quorum ~= '' and quorum_id, by_project ~= '' and project)
  local states = by_state ~= '' and { state } or Lanes.STATES
  limit = math.min(limit, Limits.list_max)
  local heap = build_placeholders(ctx, names)
  local rows = {}
  while heap[1] and #rows < limit do
    local top = Heap.pop(heap)
    if top.id then
      rows[#rows + 1] = read_row(ctx, top.id)
      Heap.push_next(heap, top.key, top.cursor)
    else
      for _, name in ipairs(states) do
        Heap.push_next(heap, Lanes.index_key(ctx, name, scope, top.name), below or '')
      end
    end
  end
  return { ctx.now_text, rows }
end)
