-- Returns the status of some processes, which the caller knows from worker_list or as the holders of its jobs.
-- Flags:     no-writes
-- Arguments: per process: its client ID and its holder
-- Reply:     per process: its status, and the time of its latest heartbeat or ''. The list may end early, but always
--            has the first process
-- Cost:      O(1) per process, and one bounded read of heartbeats (see fleet.lua)
local Fleet = require('engine.views.fleet')
local Script = require('entry.script')
local int = require('lib.codec').int

return Script.query(function(ctx, ...)
  local names = { ... }
  local rows = {}
  for n = 1, #names, 2 do
    local status, seen_at = Fleet.status(ctx, names[n], names[n + 1])
    rows[#rows + 1] = { status, seen_at and int(seen_at) or '' }
    if Fleet.is_spent(ctx) then
      break
    end
  end
  return rows
end)
