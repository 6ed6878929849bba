-- Replaces the oldest events with a snapshot of each entity that they belong to. The newest event always stays.
-- Flags:     allow-oom
-- Arguments: the last event already trimmed; the last event to trim; per entity: `<family>:<ID>`, its last trimmed
--            event, its snapshot, and 'prunable' if pruning would explain a missing record, or ''
-- Reply:     effect; 'unchanged' if another process has trimmed in the meantime
-- Cost:      O(log N) per event
-- Retry:     returns the first result
local History = require('lib.history')
local Idempotency = require('lib.idempotency')
local Script = require('lib.script')
local int = require('lib.codec').int
local call = redis.call

local function store_snapshot(ctx, entity, last_event, snapshot, prunable)
  if prunable == 'prunable' and call('EXISTS', ctx.prefix .. entity) == 0 then return History.forget(ctx, entity) end
  call('ZADD', ctx.prefix .. 'carried', last_event, entity)
  call('HSET', ctx.prefix .. 'checkpoint', entity, snapshot)
end

return Script.operator(function(ctx, args, first)
  if ctx.replay then return { 'replayed' } end
  local after, upto = args[first], tonumber(args[first + 1])
  local checkpoint = call('HGET', ctx.profile_key, 'checkpoint') or '0'
  if checkpoint ~= after or not History.get(ctx, upto + 1) then return { 'unchanged' } end

  for n = first + 2, #args, 4 do store_snapshot(ctx, unpack(args, n, n + 3)) end
  call('XTRIM', ctx.history_key, 'MINID', '=', '0-' .. int(upto + 1))
  call('HSET', ctx.profile_key, 'checkpoint', int(upto))
  Idempotency.store(ctx, '')
  return { 'written' }
end, { batch = true, guard_key = 'maintenance' })
