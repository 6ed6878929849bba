-- Stored results by request ID, so that a retry gets the first result and writes nothing.
--
-- A generated ID is `~<slot>.<number>`. A slot serves one call at a time and its numbers rise, so it needs only one
-- record, `<number> <digest> <result>`. IDs that callers choose are hashed into buckets, named `ids-<hash>`, which hold
-- a bounded number of lines: `<request ID> <expiry> <digest> <result>`.
local Limits = require('limits')
local int = require('lib.codec').int

local call = redis.call
local match = string.match
local sub = string.sub
local SLOT_TTL_MS = int(Limits.replay_library)
local MAX_WINDOW_MS = 86400000
local Idempotency = {}

local function find_in_slot(ctx, record, number)
  local latest = match(record, '^%d*')
  if latest ~= number then
    -- If the slot has moved on, this is a delayed copy of a call that is over.
    return nil, #latest > #number or #latest == #number and latest > number
  end
  local digest, result = record:match('^%d+ (%S*) (.*)')
  return result, digest ~= ctx.digest
end

local function find_in_bucket(ctx, bucket)
  for request_id, expires_at, digest, result in bucket:gmatch('(%S+) (%d+) (%S+) ([^\n]*)\n') do
    if request_id == ctx.request_id and tonumber(expires_at) > ctx.now then
      return result, digest ~= ctx.digest
    end
  end
end

-- Returns the stored result, if any, and whether the request ID belongs to a different call.
function Idempotency.lookup(ctx)
  local slot = ctx.slot
  if slot == '' then
    return nil
  end
  local key = ctx.prefix .. 'replay:' .. slot .. ':' .. ctx.actor
  local record = call('GET', key)
  local number = #slot > #'ids-000' and sub(ctx.request_id, #slot + 3)
  ctx.record_key = key
  ctx.request_number = number
  if not record then
    return nil
  end
  if number then
    return find_in_slot(ctx, record, number)
  end
  ctx.bucket = record
  return find_in_bucket(ctx, record)
end

local function store_in_bucket(ctx, result)
  local window = (tonumber(call('HGET', ctx.profile_key, 'replay_seconds')) or 0) * 1000
  if not (window >= 1 and window <= MAX_WINDOW_MS) then
    window = Limits.replay_caller
  end
  local lines = {}
  local ttl = window
  for line, expires_at in (ctx.bucket or ''):gmatch('(%S+ (%d+) [^\n]*\n)') do
    local remaining = expires_at - ctx.now
    -- An older line can outlive the new one if `replay_seconds` was lowered.
    if remaining > 0 then
      lines[#lines + 1] = line
      ttl = math.max(ttl, remaining)
    end
  end
  lines[#lines + 1] = ctx.request_id .. ' ' .. int(ctx.now + window) .. ' ' .. ctx.digest .. ' ' .. result .. '\n'
  local bucket = table.concat(lines, '', math.max(1, #lines - Limits.replay_bucket + 1))
  call('SET', ctx.record_key, bucket, 'PX', int(math.min(ttl, MAX_WINDOW_MS)))
end

-- Stores the call's result: short text without line breaks, never a payload.
function Idempotency.store(ctx, result)
  if ctx.request_number then
    call('SET', ctx.record_key, ctx.request_number .. ' ' .. ctx.digest .. ' ' .. result, 'PX', SLOT_TTL_MS)
  elseif ctx.record_key then
    store_in_bucket(ctx, result)
  end
end

return Idempotency
