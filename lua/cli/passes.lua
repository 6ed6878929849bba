-- A pass is a command that changes many jobs. Each call does a bounded step, and prints a cursor for the next.
--
-- The cursor starts with the number of the newest event at the first step. A job that has changed since then is left
-- alone, so a job that fails again does not get a second turn in the same pass.
local Calls = require('cli.calls')
local Events = require('lib.events')

local Passes = { JOBS_PER_STEP = 100 }

-- Begins a step. Returns the pass's event number, and the rest of the cursor, which must match `pattern`.
function Passes.begin(ctx, cursor, pattern)
  local newest, rest = (cursor or ''):match('^(%d+)/(' .. pattern .. ')$')
  if cursor and not newest then
    Calls.fail_on_cursor()
  end
  Calls.allow_writes(ctx)
  return newest or Events.newest(ctx), rest
end

function Passes.has_changed(job, newest)
  return (tonumber(job.last_event) or 0) > tonumber(newest)
end

function Passes.show_cursor(ctx, newest, rest)
  Calls.show_cursor(ctx, rest and newest .. '/' .. rest)
end

return Passes
