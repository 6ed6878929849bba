-- Returns a message to a job under a live lease, or else begins or ends its wait (see values.lua). The caller then
-- defers a job that must wait. If the message arrives in between, that deferral has no delay (see job_send.lua).
-- Flags:     allow-oom
-- Arguments: job ID; fence; the message's name; the timeout in ms, counted from the first wait, or '' for none
-- Reply:     effect (such as 'written'); then 'message' and its JSON, 'waiting' and for how many more ms, or
--            'timed_out' and ''
-- Errors:    INVALID_ARGUMENT, JOB_NOT_FOUND, JOB_ALREADY_TERMINAL, JOB_NOT_CLAIMED, LEASE_EXPIRED, LIMIT_REACHED,
--            QUOTA_EXCEEDED
-- Cost:      O(size of the message)
-- Retry:     runs again
local Guards = require('entry.guards')
local Limits = require('limits')
local Options = require('engine.store.options')
local Script = require('entry.script')
local Values = require('engine.store.values')
local int = require('lib.codec').int

local MAX_DELAY_MS = Limits.delay * 1000

local function wait(ctx, job, name, timeout_ms)
  local field = 'wait:' .. name
  local since = Values.get(ctx, job, field)
  if since == Values.TIMED_OUT then
    return { 'replayed', 'timed_out', '' }
  end
  local left_ms = timeout_ms and (tonumber(since) or ctx.now) + timeout_ms - ctx.now or MAX_DELAY_MS
  local has_timed_out = left_ms <= 0
  if has_timed_out or not since then
    local problem =
      Values.store(ctx, job, field, has_timed_out and Values.TIMED_OUT or ctx.now_text, 'job.saved', field)
    if problem then
      return nil, problem
    end
  end
  if has_timed_out then
    return { 'written', 'timed_out', '' }
  end
  redis.call('HSET', job.key, 'waiting_for', job.fence .. ' ' .. name)
  return { 'written', 'waiting', int(math.min(left_ms, MAX_DELAY_MS)) }
end

return Script.tool(function(ctx, job_id, fence, name, timeout_ms)
  local is_timeout_valid = timeout_ms == '' or Options.in_range(tonumber(timeout_ms), 0, MAX_DELAY_MS)
  if fence == '' or not is_timeout_valid or Values.validate(name, '') then
    return nil, 'INVALID_ARGUMENT value'
  end
  local job, problem = Guards.read_leased_job(ctx, job_id, fence)
  if not job then
    return nil, problem
  end
  local message = Values.get(ctx, job, 'message:' .. name)
  if message then
    return { 'unchanged', 'message', message }
  end
  return wait(ctx, job, name, tonumber(timeout_ms))
end)
