-- Finds the oldest waits in one page of the full and delayed groups, which queue_status.lua does not see.
-- Flags:     no-writes
-- Arguments: the offset, 0 at first; up to 1,000 projects
-- Reply:     the next offset (0 at the end); per queue: its project, its kind, and since when its oldest job is due
-- Cost:      O(projects + PAGE_SIZE * log N), and a bounded read of a project's running jobs
local Auth = require('lib.auth')
local Groups = require('engine.scheduling.groups')
local Oldest = require('engine.views.oldest')
local Queues = require('engine.store.queues')
local Script = require('entry.script')
local Stats = require('engine.views.stats')

local PAGE_SIZE = 500 -- entries; a page also ends once it has searched as many pairs of a group and a kind

-- Lowers each queue's time in `oldest` to that of its jobs in the group. Returns the number of those queues.
local function search_group(ctx, oldest, project, group)
  local kinds = redis.call('ZRANGE', Groups.key(ctx, 'group_kinds', project, group), '0', PAGE_SIZE - 1)
  for _, kind in ipairs(kinds) do
    local queue = Queues.get(ctx, project, kind)
    local ready_at = Stats.oldest_ready(ctx, queue, Groups.queue_key(ctx, queue, group))
    if ready_at < (oldest[queue] or math.huge) then
      oldest[queue] = ready_at
    end
  end
  return #kinds
end

return Script.query(function(ctx, offset, ...)
  local projects = {}
  local seen = {} -- by project, the groups that have been searched
  for _, project in ipairs({ ... }) do
    if Auth.covers(ctx, project) then
      table.insert(projects, project)
      seen[project] = {}
    end
  end
  ctx.entries_read = 0
  local oldest = {}
  local searched = 0
  local next_offset = 0
  for n, entry in ipairs(Oldest.list_groups(ctx, projects, tonumber(offset), PAGE_SIZE)) do
    local groups = seen[entry.project]
    if groups and not groups[entry.group] then
      groups[entry.group] = true
      searched = searched + search_group(ctx, oldest, entry.project, entry.group)
    end
    if n == PAGE_SIZE or searched >= PAGE_SIZE then
      next_offset = offset + n
      break
    end
  end
  local rows = {}
  for queue, ready_at in pairs(oldest) do
    table.insert(rows, { queue.project, queue.kind, ready_at })
  end
  return { next_offset, rows }
end)
