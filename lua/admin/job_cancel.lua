-- Fails an unfinished job, even if it is claimed.
-- Flags:     allow-oom
-- Arguments: job ID, reason
-- Reply:     effect
-- Errors:    JOB_NOT_FOUND, JOB_ALREADY_TERMINAL
-- Cost:      O(log N)
-- Retry:     returns the first result
local Idempotency = require('lib.idempotency')
local Index = require('engine.index')
local Records = require('engine.records')
local Script = require('lib.script')
local Transitions = require('engine.transitions')

return Script.operator(Index.buffered(function(ctx, job_id, reason)
  if ctx.replay then return { 'replayed' } end
  local job = Records.read(ctx, job_id)
  if not job then return nil, 'JOB_NOT_FOUND' end
  if Records.is_finished(job) then return nil, 'JOB_ALREADY_TERMINAL' end

  Transitions.finish(ctx, job, 'failed', '', { reason = reason ~= '' and reason or nil })
  Idempotency.store(ctx, '')
  return { 'written' }
end))
