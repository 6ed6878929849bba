-- Releases a job on its owner's behalf.
-- Flags:     allow-oom
-- Arguments: job ID, the fence of the claim to release, reason
-- Reply:     effect (such as 'written')
-- Errors:    JOB_NOT_FOUND, JOB_NOT_CLAIMED, LEASE_EXPIRED
-- Cost:      O(log N), and one step of cascade.lua
-- Retry:     returns the first result
local Cascade = require('engine.lifecycle.cascade')
local Idempotency = require('lib.idempotency')
local Index = require('engine.lifecycle.index')
local Records = require('engine.store.records')
local Script = require('entry.script')
local Transitions = require('engine.lifecycle.transitions')

return Script.operator(Index.buffered(function(ctx, job_id, fence, reason)
  if ctx.replay then
    return { 'replayed' }
  end
  local job = Records.read(ctx, job_id)
  if not job then
    return nil, 'JOB_NOT_FOUND'
  end
  if job.state ~= 'claimed' then
    return nil, 'JOB_NOT_CLAIMED'
  end
  if fence ~= job.fence then
    return nil, 'LEASE_EXPIRED'
  end

  Transitions.release(ctx, job, { reason = reason })
  Idempotency.store(ctx, '')
  Cascade.step(ctx)
  return { 'written' }
end))
