-- Closes a generated request ID whose call stored no result, so that a copy delayed in the network is rejected.
-- Flags:     allow-oom
-- Arguments: none; the header is that of the call
-- Reply:     'unchanged'
-- Cost:      O(1)
-- Retry:     harmless
local Auth = require('lib.auth')
local Codec = require('lib.codec')
local Context = require('lib.context')
local Idempotency = require('lib.idempotency')

return function(keys, args)
  local ctx, mismatch = Context.open(keys, args)
  if mismatch then
    return Codec.reject(mismatch)
  end
  if ctx.controls and ctx.controls.paused then
    return Codec.reject('PAUSED')
  end
  if Auth.has_token(ctx) and not Auth.principal(ctx) then
    return Codec.reject('UNAUTHENTICATED')
  end
  local result, reused = Idempotency.lookup(ctx)
  if ctx.request_number and not (result or reused) then
    ctx.digest = 'closed' -- matches no call
    Idempotency.store(ctx, '')
  end
  return { 'unchanged' }
end
