-- Creates a lane in an open quorum.
-- Flags:     none
-- Arguments: lane ID, quorum ID; assignee, task ID, depends_on, repo, branch, base_ref, worktree (each '' if unset)
-- Reply:     effect (such as 'written'), lane ID, project
-- Errors:    DENIED, UNKNOWN_LANE (for a missing or hidden quorum), QUORUM_NOT_OPEN, UNKNOWN_CLIENT, TASK_NOT_FOUND,
--            DEPENDENCY_NOT_IN_QUORUM
-- Cost:      O(log N)
-- Retry:     returns the first result. The client chooses the ID, so even after the stored result has expired, a resent
--            call does not duplicate the lane.
local Auth = require('lib.auth')
local Events = require('lib.events')
local Idempotency = require('lib.idempotency')
local Lanes = require('lib.lanes')
local Script = require('entry.script')

local call = redis.call
local OPTIONAL_FIELDS = { 'assignee', 'task_id', 'depends_on', 'repo', 'branch', 'base_ref', 'worktree' }

local function check_links(ctx, quorum_id, assignee, task_id, depends_on)
  local function is_broken(family, id, field, expected)
    return id ~= '' and call('HGET', ctx.prefix .. family .. id, field) ~= expected
  end
  if is_broken('principal:', assignee, 'state', 'live') then
    return 'UNKNOWN_CLIENT'
  end
  if is_broken('task:', task_id, 'state', 'live') then
    return 'TASK_NOT_FOUND'
  end
  if is_broken('lane:', depends_on, 'quorum_id', quorum_id) then
    return 'DEPENDENCY_NOT_IN_QUORUM'
  end
end

return Script.tool(function(ctx, lane_id, quorum_id, ...)
  lane_id = ctx.replay or lane_id
  local key = ctx.prefix .. 'lane:' .. lane_id
  local stored_project = call('HGET', key, 'project')
  if ctx.replay or stored_project then
    return { 'replayed', lane_id, stored_project or '' }
  end
  if not ctx.conductor then
    return nil, 'DENIED role'
  end
  local project, quorum_state = unpack(call('HMGET', ctx.prefix .. 'quorum:' .. quorum_id, 'project', 'state'))
  if not (Auth.covers(ctx, project or '') and project) then
    return nil, 'UNKNOWN_LANE'
  end
  if not Auth.granted(ctx, project) then
    return nil, 'DENIED grant'
  end
  if quorum_state ~= 'open' then
    return nil, 'QUORUM_NOT_OPEN'
  end
  local problem = check_links(ctx, quorum_id, ...)
  if problem then
    return nil, problem
  end
  local optional = {}
  for n, field in ipairs(OPTIONAL_FIELDS) do
    local value = select(n, ...)
    if value ~= '' then
      table.insert(optional, field)
      table.insert(optional, value)
    end
  end

  local event = Events.record(ctx, 'lane.created', lane_id, { project = project, to = 'open' })
  -- stylua: ignore
  call('HSET', key,
    'quorum_id', quorum_id,
    'project', project,
    'state', 'open',
    'review_state', '',
    'merge_state', '',
    'created_at', ctx.now_text,
    'changed_at', ctx.now_text,
    'seq', event,
    'last_event', event,
    unpack(optional)
  )
  Lanes.index(ctx, { id = lane_id, project = project, quorum_id = quorum_id, seq = event }, 'open')
  call('ZADD', ctx.prefix .. 'newest', event, quorum_id)
  Idempotency.store(ctx, lane_id)
  return { 'written', lane_id, project }
end, { creates = true })
