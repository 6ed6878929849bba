-- Marks a client-generated request ID as used, if its call stored no result. An earlier attempt of that call may still
-- be in the network, and would otherwise run as a new call when it arrives.
-- Flags:     allow-oom
-- Arguments: none; the request ID to mark comes from the header
-- Reply:     'unchanged'
-- Errors:    SCHEMA, PAUSED, UNAUTHENTICATED
-- Cost:      O(1)
-- Retry:     runs again, which is harmless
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
    -- Store a digest that no real call has, so that a delayed copy of the call is rejected with REQUEST_ID_REUSED.
    ctx.digest = 'closed'
    Idempotency.store(ctx, '')
  end
  return { 'unchanged' }
end
