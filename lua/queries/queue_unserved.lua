-- Reads one page of the caller's queues, and returns the queues that have claimable jobs but nobody to claim them
-- (see unserved.lua).
-- Flags:     no-writes
-- Arguments: cursor
-- Reply:     next cursor ('' at the end); per queue: its project, its kind, its number of due jobs, and 1 if its
--            workers are paused, or else 0
-- Cost:      O(grants), O(log N) per queue, and at most one bounded read of the workers' heartbeats
local Script = require('entry.script')
local Stats = require('engine.views.stats')
local Unserved = require('engine.views.unserved')

return Script.query(function(ctx, cursor)
  local queues, next_cursor = Stats.queues(ctx, cursor)
  local rows = {}
  for _, queue in ipairs(queues) do
    local jobs, pause = Unserved.count(ctx, queue)
    if jobs > 0 then
      rows[#rows + 1] = { queue.project, queue.kind, jobs, pause and 1 or 0 }
    end
  end
  return { next_cursor, rows }
end)
