-- Finds the longest-waiting jobs in groups that are at their concurrency limit or delayed, one page of groups per call.
-- queue_status.lua misses these jobs, because such groups normally have no entry in the ready queue.
-- Flags:     no-writes
-- Arguments: the offset, 0 at first; up to 1,000 projects
-- Reply:     the next offset (0 at the end); per queue: its project, its kind, and when the oldest job found on this
--            page became due
-- Cost:      O(projects + PAGE_SIZE * log N), and a bounded read of a project's running jobs
local Auth = require('lib.auth')
local Groups = require('engine.scheduling.groups')
local Oldest = require('engine.views.oldest')
local Queues = require('engine.store.queues')
local Script = require('entry.script')
local Stats = require('engine.views.stats')

-- A page ends after this many entries of `Oldest.list_groups`, or once it has searched this many (group, kind) pairs.
local PAGE_SIZE = 500

-- For each kind with jobs waiting in the group, finds when its oldest job became due, and keeps the earliest such time
-- in `oldest[queue]`. Returns the number of kinds searched.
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
