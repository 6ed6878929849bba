-- Releases a job on its owner's behalf.
-- Flags:     allow-oom
-- Arguments: job ID, the fence of the claim to release, reason
-- Reply:     effect (such as 'written')
-- Errors:    JOB_NOT_FOUND, JOB_NOT_CLAIMED, LEASE_EXPIRED
-- Cost:      O(log N), and one step of cascade.lua
-- Retry:     returns the first result
local Cascade = require('engine.lifecycle.cascade')
local Guards = require('entry.guards')
local Idempotency = require('lib.idempotency')
local Index = require('engine.lifecycle.index')
local Script = require('entry.script')
local Transitions = require('engine.lifecycle.transitions')

local function release(ctx, job, fence, reason)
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
end

return Script.operator(Index.buffered(Guards.job_action(release)))
