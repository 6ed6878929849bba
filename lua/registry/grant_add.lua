-- Adds grants to a principal.
-- Flags:     allow-oom
-- Arguments: client ID, up to Limits.listed_projects distinct projects
-- Reply:     effect (such as 'written'); 1 if the call made a change, else 0
-- Errors:    UNKNOWN_PRINCIPAL, LIMIT_REACHED
-- Cost:      O(1) per project, plus a bounded search for idle workers
-- Retry:     returns the first result if that call replied 'written'; otherwise runs again
local IdleWorkers = require('engine.scheduling.idle_workers')
local Limits = require('limits')
local Registry = require('lib.registry')
local Script = require('entry.script')

return Script.registry(function(ctx, client_id, ...)
  local record, problem = Registry.read(ctx, 'principal', client_id)
  if not record then
    return nil, problem
  end
  local missing = {}
  for _, project in ipairs({ ... }) do
    missing[#missing + 1] = not Registry.has_member(record, project) and project or nil
  end
  if not missing[1] then
    return 'unchanged'
  end
  if Registry.count_members(record) + #missing > Limits.grants then
    return nil, 'LIMIT_REACHED'
  end

  for _, project in ipairs(missing) do
    Registry.add_member(ctx, record, project)
  end
  -- Ask the principal's idle workers to poll now. Until they poll, jobs in the newly granted project do not wake them.
  IdleWorkers.request_polls(ctx, 'client_id', client_id)
  return 'written'
end)
