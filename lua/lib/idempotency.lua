-- Stores results by request ID, so that a retry gets the first result and writes nothing. Each result is stored with a
-- digest, which is a hash of the call. A different digest shows that the ID was reused for another call.
--
-- A request ID that the client library generates is `~<slot>.<number>`. A slot names a sequence of calls that are sent
-- one at a time, with rising numbers. So only a slot's latest call is stored, as `<number> <digest> <result>`.
--
-- A request ID that the caller chooses is hashed into a bucket named `ids-<hash>`. A bucket holds a bounded number of
-- lines, each `<request ID> <expiry> <digest> <result>`.
--
-- A create also stores its line in the bucket `new-<hash>`, for a day. Other calls cannot push it out of there. The
-- line in `ids-<hash>` stays, because that is where a call of another tool looks for it.
--
-- Up to schema 10, every digest covered the holder. Such a line can outlast an upgrade, so a call may send
-- `<digest>,<digest with its holder>`. A line matches either, and the first is stored.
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
    -- No result is stored for this number. If the stored number is higher, this request arrived after a later call from
    -- the same client. The second return value is then true, so that the request is rejected.
    -- The numbers are strings, so compare their lengths first.
    return nil, #latest > #number or #latest == #number and latest > number
  end
  local digest, result = record:match('^%d+ (%S*) (.*)')
  return result, digest ~= ctx.digest
end

local function record_key(ctx, slot)
  return ctx.prefix .. 'replay:' .. slot .. ':' .. ctx.actor
end

local function read_bucket(ctx, name)
  local key = record_key(ctx, name)
  return { key = key, text = call('GET', key) or '' }
end

local function find_in_bucket(ctx, bucket)
  for request_id, expires_at, digest, result in bucket.text:gmatch('(%S+) (%d+) (%S+) ([^\n]*)\n') do
    if request_id == ctx.request_id and tonumber(expires_at) > ctx.now then
      return result, digest ~= ctx.digest and digest ~= ctx.holder_digest
    end
  end
end

-- Returns the stored result, if any, and whether to reject the request. A request is rejected if its ID was used for
-- a different call, or if a later call from the same sequence has already stored a result.
-- `creates` says that the call creates jobs or a lane.
function Idempotency.lookup(ctx, creates)
  local slot = ctx.slot
  if slot == '' then
    return nil
  end
  if #slot > #'ids-000' then
    ctx.record_key = record_key(ctx, slot)
    ctx.request_number = sub(ctx.request_id, #slot + 3)
    local record = call('GET', ctx.record_key)
    if record then
      return find_in_slot(ctx, record, ctx.request_number)
    end
    return nil
  end
  ctx.digest, ctx.holder_digest = match(ctx.digest, '^([^,]*),?(.*)')
  if creates then
    ctx.create_bucket = read_bucket(ctx, 'new' .. sub(slot, #'ids-'))
    local result, is_reused = find_in_bucket(ctx, ctx.create_bucket)
    if result then
      return result, is_reused
    end
  end
  ctx.bucket = read_bucket(ctx, slot)
  return find_in_bucket(ctx, ctx.bucket)
end

-- Returns how many milliseconds the result of a create is kept.
function Idempotency.create_window(ctx)
  return ctx.create_bucket and Limits.replay_create or Limits.replay_library
end

local function caller_window(ctx)
  local window = (tonumber(call('HGET', ctx.profile_key, 'replay_seconds')) or 0) * 1000
  return window >= 1 and window <= MAX_WINDOW_MS and window or Limits.replay_caller
end

local function store_in_bucket(ctx, bucket, window, result)
  local lines = {}
  local ttl = window
  for line, expires_at in bucket.text:gmatch('(%S+ (%d+) [^\n]*\n)') do
    local remaining = expires_at - ctx.now
    -- Keep the unexpired lines, and extend the key's TTL to cover them. An old line can outlive the new line if
    -- `replay_seconds` was lowered.
    if remaining > 0 then
      lines[#lines + 1] = line
      ttl = math.max(ttl, remaining)
    end
  end
  lines[#lines + 1] = ctx.request_id .. ' ' .. int(ctx.now + window) .. ' ' .. ctx.digest .. ' ' .. result .. '\n'
  local text = table.concat(lines, '', math.max(1, #lines - Limits.replay_bucket + 1))
  call('SET', bucket.key, text, 'PX', int(math.min(ttl, MAX_WINDOW_MS)))
end

-- Stores the call's result: short text without line breaks, never a payload.
function Idempotency.store(ctx, result)
  if ctx.request_number then
    call('SET', ctx.record_key, ctx.request_number .. ' ' .. ctx.digest .. ' ' .. result, 'PX', SLOT_TTL_MS)
  elseif ctx.bucket then
    store_in_bucket(ctx, ctx.bucket, caller_window(ctx), result)
    if ctx.create_bucket then
      store_in_bucket(ctx, ctx.create_bucket, Limits.replay_create, result)
    end
  end
end

return Idempotency
