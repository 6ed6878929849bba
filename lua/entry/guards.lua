-- The checks of a caller's rights that several scripts begin with. None of them writes.
local Auth = require('lib.auth')
local Batches = require('engine.store.batches')
local Fences = require('engine.store.fences')
local Records = require('engine.store.records')

local Guards = {}

-- Whether a conductor may change a job or batch that it can see. That needs an explicit grant for the project, unless
-- the call is an operator action (see `Script.scoped`).
local function may_manage(ctx, record)
  return ctx.operator_action or Auth.granted(ctx, record.project)
end

-- Wraps `body(ctx, job, ...)` as the body of a script with which a conductor changes a job. The script's first argument
-- is the job's ID. A retry gets the first call's result, and does not reach `body`.
function Guards.job_action(body)
  return function(ctx, job_id, ...)
    if not ctx.conductor then
      return nil, 'DENIED role'
    end
    if ctx.replay then
      return { 'replayed', ctx.replay }
    end
    local job = Records.read_visible(ctx, job_id)
    if not job then
      return nil, 'JOB_NOT_FOUND'
    end
    if not may_manage(ctx, job) then
      return nil, 'DENIED grant'
    end
    return body(ctx, job, ...)
  end
end

-- Whether the job has an event after `event`, the number of the last one that the caller saw. '0' or nil accepts any.
-- Values and messages do not count, or a job that keeps saving could never be cancelled in this way.
function Guards.has_changed_since(job, event)
  if (event or '0') == '0' or event == job.last_event then
    return false
  end
  local seen = tonumber(event) or 0
  return seen < (tonumber(Records.state_event(job)) or math.huge) or seen > tonumber(job.last_event)
end

-- Returns a job whose live lease the caller holds, or nil and an error. See fences.lua for the forms of `fence`.
function Guards.read_leased_job(ctx, job_id, fence)
  local job = Records.read_visible(ctx, job_id)
  if not job then
    return nil, 'JOB_NOT_FOUND'
  end
  local problem = Records.check_lease(ctx, job, Fences.resolve(ctx, job, fence, false))
  if problem then
    return nil, problem
  end
  return job
end

-- Returns a batch that the caller may change, or nil and an error.
function Guards.read_managed_batch(ctx, batch_id)
  if not ctx.conductor then
    return nil, 'DENIED role'
  end
  local batch, problem = Batches.get_visible(ctx, batch_id)
  if batch and not may_manage(ctx, batch) then
    return nil, 'DENIED grant'
  end
  return batch, problem
end

-- Returns an error unless the caller is an operator, or a conductor with an explicit grant for the project.
function Guards.check_conductor(ctx, project)
  if not ctx.conductor then
    return 'DENIED role'
  end
  if not (ctx.operator or Auth.granted(ctx, project)) then
    return 'DENIED grant'
  end
end

return Guards
