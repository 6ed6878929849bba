-- The redis-cli commands that run, release or cancel a job, that pause or resume work, and that lift limits.
local Calls = require('cli.calls')
local RateLimits = require('engine.scheduling.rate_limits')
local Stats = require('engine.views.stats')
local Views = require('engine.views.views')

local UUID_LENGTH = 36
local change = Calls.change
local run = Calls.run
local show = Calls.show
local Controls = {}

function Controls.run_now(ctx, input)
  change(ctx, input.id, 'due now', require('manage.job_run_now'), input.id)
end

-- Releases a job only if its claim has the given fence, so that a repeated command cannot release a newer claim. Then
-- shows the job's status, because a job that was on its last attempt becomes exhausted instead of queued.
function Controls.release(ctx, input)
  change(ctx, input.id, 'released', require('manage.job_force_release'), input.id, input.fence, 'released')
  -- `job` can be nil. Releasing a job whose `ttl_seconds` have ended can fail it, and retention may delete it at once.
  local job = Views.job(ctx, input.id)
  show(ctx, 'status', job and job.status)
end

function Controls.cancel(ctx, input)
  change(ctx, input.id, 'cancelled', require('manage.job_cancel'), 'operator', input.id, input.reason or 'cancelled')
  -- Warn if the reason looks like a job ID, because a person may pass several IDs, as to DEL.
  local reason = input.reason or ''
  if #reason == UUID_LENGTH and reason:find('^[%x-]+$') then
    show(ctx, 'warning', 'the second ID was taken as the reason; cancel takes one job')
  end
end

-- Changes a setting of a kind, and returns whether it was different. kind_set does the work that follows one page at a
-- time. Run all the pages now, because a person might not repeat the command, and that work would then stay undone.
local function set_kind(ctx, kind, field, value, per)
  Calls.allow_writes(ctx)
  local script = require('manage.kind_set')
  local effect, cursor = run(ctx, script, kind, field, value, '', per or '')
  while cursor ~= '' do
    cursor = select(2, run(ctx, script, kind, field, value, cursor, per or ''))
  end
  return effect ~= 'unchanged'
end

local function set_paused(ctx, kind, state, paused)
  show(ctx, kind, set_kind(ctx, kind, 'paused', paused) and state or 'already ' .. state)
  local queues, more = Stats.queues(ctx, '', nil, kind)
  show(ctx, 'warning', not queues[1] and more == '' and 'there are no jobs of this kind')
end

function Controls.pause(ctx, input)
  set_paused(ctx, input.kind, 'paused', '1')
end

function Controls.resume(ctx, input)
  set_paused(ctx, input.kind, 'running', '')
end

-- The next two commands say what they have removed, so that a person can set it again afterwards.
function Controls.remove_limit(ctx, input)
  local limit = redis.call('HGET', ctx.prefix .. 'kind:' .. input.kind, 'limit')
  set_kind(ctx, input.kind, 'limit', '')
  show(ctx, input.kind, limit and 'removed the limit of ' .. limit or 'has no limit')
end

function Controls.remove_rate(ctx, input)
  local rates = redis.call('HGET', ctx.prefix .. 'kind:' .. input.kind, 'rate')
  local _, customer = RateLimits.parse(rates or '')
  set_kind(ctx, input.kind, 'rate', '', 'kind')
  if customer then
    set_kind(ctx, input.kind, 'rate', '', customer.per)
  end
  show(ctx, input.kind, rates and 'removed the rate of ' .. rates or 'has no rate')
end

-- Returns the command that resumes a project, a principal or a holder.
function Controls.resumer(target)
  return function(ctx, input)
    change(ctx, target .. ' ' .. input[target], 'running', require('manage.pause_set'), target, input[target], '')
  end
end

function Controls.grant(ctx, input)
  Calls.allow_writes(ctx)
  local _, changed = run(ctx, require('registry.grant_add'), input.principal, input.project)
  show(ctx, input.principal, changed == 1 and 'granted' or 'already granted')
end

function Controls.pause_profile(ctx, input)
  change(ctx, 'profile', 'paused', require('manage.profile_pause'), 'paused', input.reason or '')
end

function Controls.resume_profile(ctx)
  change(ctx, 'profile', 'running', require('manage.profile_pause'), '', '')
end

return Controls
