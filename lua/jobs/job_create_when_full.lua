-- Takes a call of job_create.lua that Redis has refused for lack of memory, and serves it if all its jobs exist.
-- So a job that runs again can pass the jobs that it has created, and finish.
-- Flags:     allow-oom
-- Arguments: those of job_create
-- Reply:     that of job_create
-- Errors:    OOM
-- Cost:      O(log N) per job, for at most Limits.chunk_jobs jobs
-- Retry:     runs again, which is harmless
local Creation = require('engine.creation.creation')
local Filling = require('engine.creation.filling')
local Limits = require('limits')
local Options = require('engine.store.options')
local Script = require('entry.script')

local LEADING_ARGUMENTS = 2
local ARGUMENTS_PER_JOB = 5

return Script.tool(function(ctx, args, first)
  if ctx.replay then
    Creation.replay(ctx, args[#args])
    return { 'replayed', ctx.replay }
  end
  first = first + LEADING_ARGUMENTS
  if not Options.in_range((#args - first + 1) / ARGUMENTS_PER_JOB, 1, Limits.chunk_jobs) then
    return nil, 'OOM'
  end
  local results, entries = {}, {}
  for n = first, #args, ARGUMENTS_PER_JOB do
    local result, entry = Creation.find_earlier(ctx, args[n], args[n + ARGUMENTS_PER_JOB - 1])
    if not result then
      return nil, 'OOM'
    end
    results[#results + 1] = result
    entries[#entries + 1] = entry
  end
  for _, entry in ipairs(entries) do
    Filling.mark_named(ctx, entry)
  end
  return { 'replayed', table.concat(results, ',') }
end, { bulk = true, creates = true })
