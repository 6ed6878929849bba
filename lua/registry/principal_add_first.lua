-- Registers a conductor, unless the profile has any principal. This is how a new profile sets itself up on first use.
-- Flags:     allow-oom
-- Arguments: client ID, its distinct grants
-- Reply:     effect (such as 'written'); 1 if the call made a change, else 0
-- Cost:      O(grants)
-- Retry:     returns the first result if that call replied 'written'; otherwise runs again
local Registry = require('lib.registry')
local Script = require('entry.script')

return Script.registry(function(ctx, client_id, ...)
  if redis.call('EXISTS', ctx.prefix .. 'principals') == 1 then
    return 'unchanged'
  end
  Registry.add_principal(ctx, client_id, '1', { ... })
  return 'written'
end)
