-- Opens a quorum. The caller must be an operator, or a conductor with an explicit grant for the project.
-- Flags:     none
-- Arguments: quorum ID, project, the client IDs of its participants
-- Reply:     effect (such as 'written'), quorum ID
-- Errors:    INVALID_ARGUMENT, DENIED, UNKNOWN_PRINCIPAL
-- Cost:      O(participants)
-- Retry:     returns the first result. The client chooses the ID, so even after the stored result has expired, a resent
--            call does not duplicate the quorum.
local Guards = require('entry.guards')
local Idempotency = require('lib.idempotency')
local Limits = require('limits')
local Registry = require('lib.registry')
local Script = require('entry.script')

return Script.scoped(function(ctx, quorum_id, project, ...)
  local participants = { ... }
  if project == '*' or #participants > Limits.participants then
    return nil, 'INVALID_ARGUMENT quorum'
  end
  if ctx.replay then
    return { 'replayed', ctx.replay }
  end
  local denial = Guards.check_conductor(ctx, project)
  if denial then
    return nil, denial
  end
  if Registry.read(ctx, 'quorum', quorum_id) then
    return { 'replayed', quorum_id }
  end
  for _, client_id in ipairs(participants) do
    if not Registry.read(ctx, 'principal', client_id) then
      return nil, 'UNKNOWN_PRINCIPAL'
    end
  end

  local event = { project = project, to = 'open' }
  local quorum = Registry.create(ctx, 'quorum', quorum_id, 'opened', event, 'state', 'open', 'project', project)
  for _, client_id in ipairs(participants) do
    Registry.add_member(ctx, quorum, client_id)
  end
  Idempotency.store(ctx, quorum_id)
  return { 'written', quorum_id }
end)
