-- Ends a job's delay. A token must be a conductor's.
-- Flags:     allow-oom
-- Arguments: job ID
-- Reply:     effect
-- Errors:    DENIED, JOB_NOT_FOUND, JOB_NOT_DELAYED
-- Cost:      O(log N)
-- Retry:     returns the first result
local Idempotency = require('lib.idempotency')
local Index = require('engine.index')
local Records = require('engine.records')
local Script = require('lib.script')
local Transitions = require('engine.transitions')
local Views = require('engine.views')

return Script.operator(Index.buffered(function(ctx, job_id)
  if not ctx.conductor then return nil, 'DENIED role' end
  if ctx.replay then return { 'replayed' } end
  local job = Records.read_visible(ctx, job_id)
  if not job then return nil, 'JOB_NOT_FOUND' end
  if Views.job(ctx, job_id).status ~= 'delayed' then return nil, 'JOB_NOT_DELAYED' end

  Transitions.expedite(ctx, job)
  Idempotency.store(ctx, '')
  return { 'written' }
end), { tokens = true })
