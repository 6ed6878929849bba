-- Closes a quorum, or adds or removes a participant. The caller must be an operator, or a conductor with an explicit
-- grant for the quorum's project.
-- Flags:     allow-oom
-- Arguments: quorum ID; 'close', or 'add' or 'remove' and a client ID
-- Reply:     effect (such as 'written'); 1 if the call made a change, else 0
-- Errors:    DENIED, UNKNOWN_QUORUM, UNKNOWN_PRINCIPAL, LIMIT_REACHED
-- Cost:      O(1)
-- Retry:     returns the first result if that call replied 'written'; otherwise runs again
local Auth = require('lib.auth')
local Limits = require('limits')
local Registry = require('lib.registry')
local Script = require('entry.script')

local CHANGES = {}

function CHANGES.close(ctx, quorum)
  if quorum.state == 'closed' then
    return 'unchanged'
  end
  Registry.update(ctx, quorum, 'closed', { from = quorum.state, to = 'closed' }, 'state', 'closed')
  return 'written'
end

function CHANGES.add(ctx, quorum, client_id)
  if not Registry.read(ctx, 'principal', client_id) then
    return nil, 'UNKNOWN_PRINCIPAL'
  end
  if Registry.has_member(quorum, client_id) then
    return 'unchanged'
  end
  if Registry.count_members(quorum) >= Limits.participants then
    return nil, 'LIMIT_REACHED'
  end
  Registry.add_member(ctx, quorum, client_id)
  return 'written'
end

function CHANGES.remove(ctx, quorum, client_id)
  if not Registry.has_member(quorum, client_id) then
    return 'unchanged'
  end
  Registry.remove_member(ctx, quorum, client_id)
  return 'written'
end

return Script.scoped(Script.once(function(ctx, quorum_id, change, client_id)
  if not ctx.conductor then
    return nil, 'DENIED role'
  end
  local quorum = Registry.read(ctx, 'quorum', quorum_id)
  if not (Auth.covers(ctx, quorum and quorum.project or '') and quorum) then
    return nil, 'UNKNOWN_QUORUM'
  end
  if not (ctx.operator or Auth.granted(ctx, quorum.project)) then
    return nil, 'DENIED grant'
  end
  return CHANGES[change](ctx, quorum, client_id)
end))
