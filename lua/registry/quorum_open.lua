-- Opens a quorum.
-- Flags:     none
-- Arguments: quorum ID, project, the client IDs of its participants
-- Reply:     effect; 1 if the call made a change, else 0
-- Errors:    UNKNOWN_PRINCIPAL
-- Cost:      O(participants)
-- Retry:     returns the first result
local Registry = require('lib.registry')

return Registry.script(function(ctx, quorum_id, project, ...)
  if Registry.read(ctx, 'quorum', quorum_id) then return 'replayed' end
  local participants = { ... }
  for _, client_id in ipairs(participants) do
    if not Registry.read(ctx, 'principal', client_id) then return nil, 'UNKNOWN_PRINCIPAL' end
  end

  local event = { project = project, to = 'open' }
  local quorum = Registry.create(ctx, 'quorum', quorum_id, 'opened', event, 'state', 'open', 'project', project)
  for _, client_id in ipairs(participants) do Registry.add_member(ctx, quorum, client_id) end
  return 'written'
end)
