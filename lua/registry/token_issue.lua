-- Issues a token, which may replace an old token. The old token then stays valid for at most `overlap_ms`. If no
-- lifetime is given, the new token gets the same lifetime as the old token had.
-- Flags:     allow-oom
-- Arguments: token ID, client ID, scope, digest, lifetime in ms or '', the replaced token's ID or '', overlap in ms
-- Reply:     effect (such as 'written'), expires_at or ''
-- Errors:    UNKNOWN_PRINCIPAL, UNKNOWN_TOKEN, TOKEN_NOT_LIVE
-- Cost:      O(log N)
-- Retry:     returns the first result. The client chooses the ID, so even after the stored result has expired, a resent
--            call does not duplicate the token.
local Idempotency = require('lib.idempotency')
local Registry = require('lib.registry')
local Script = require('entry.script')
local int = require('lib.codec').int

return Script.operator(function(ctx, token_id, client_id, scope, digest, ttl_ms, replaced_id, overlap_ms)
  if ctx.replay then
    return { 'replayed', ctx.replay }
  end
  -- A resent call can arrive after its idempotency record is gone. If the token exists, leave it alone: creating it
  -- again would make a revoked token live.
  local existing = Registry.read(ctx, 'token', token_id, 'expires_at')
  if existing then
    return { 'replayed', existing.expires_at }
  end
  if not Registry.read(ctx, 'principal', client_id) then
    return nil, 'UNKNOWN_PRINCIPAL'
  end
  if replaced_id ~= '' then
    local old = Registry.read(ctx, 'token', replaced_id, 'client_id', 'scope', 'expires_at', 'ttl_ms')
    if not old or old.client_id ~= client_id or old.scope ~= scope then
      return nil, 'UNKNOWN_TOKEN'
    end
    local old_expiry = tonumber(old.expires_at) or math.huge
    if old.state ~= 'live' or old_expiry <= ctx.now then
      return nil, 'TOKEN_NOT_LIVE'
    end

    if ttl_ms == '' and tonumber(old.ttl_ms) then
      ttl_ms = old.ttl_ms
    end
    Registry.update(
      ctx,
      old,
      'replaced',
      { from = 'live', to = 'live', reason = client_id },
      'expires_at',
      int(math.min(ctx.now + overlap_ms, old_expiry))
    )
  end
  local expires_at = ttl_ms ~= '' and int(ctx.now + ttl_ms) or ''
  Registry.create(
    ctx,
    'token',
    token_id,
    'issued',
    { to = 'live', reason = client_id },
    'state',
    'live',
    'client_id',
    client_id,
    'scope',
    scope,
    'digest',
    digest,
    'expires_at',
    expires_at,
    'ttl_ms',
    ttl_ms
  )
  Idempotency.store(ctx, expires_at)
  return { 'written', expires_at }
end)
