-- Revokes a token. A principal may revoke its own tokens. An operator, or a conductor with the wildcard grant, may
-- revoke any token.
-- Flags:     allow-oom
-- Arguments: token ID
-- Reply:     effect (such as 'written'); 1 if the call made a change, else 0; 1 if the profile is paused, else 0
-- Errors:    UNKNOWN_TOKEN
-- Cost:      O(1)
-- Retry:     returns the first result if that call replied 'written'; otherwise runs again
local Registry = require('lib.registry')
local Script = require('entry.script')

return Script.revocation(function(ctx, token_id)
  local token = Registry.read(ctx, 'token', token_id, 'client_id')
  local allowed = token and (token.client_id == ctx.actor or ctx.conductor and ctx.has_wildcard)
  if not allowed then
    return nil, 'UNKNOWN_TOKEN'
  end
  if token.state ~= 'live' then
    return 'unchanged'
  end

  Registry.update(
    ctx,
    token,
    'revoked',
    { from = 'live', to = 'revoked', reason = token.client_id },
    'state',
    'revoked'
  )
  return 'written'
end, { tokens = true })
