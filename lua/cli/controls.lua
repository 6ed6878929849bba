-- The redis-cli commands that run, release or cancel a job, and that pause or resume work.
local Calls = require('cli.calls')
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

local function set_kind(ctx, kind, state, paused)
  local script = require('manage.kind_set')
  local cursor = change(ctx, kind, state, script, kind, 'paused', paused, '')
  -- kind_set counts the kind's leases one page at a time. Run all the pages now, because a person might not repeat the
  -- command, and the count would then stay wrong.
  while cursor ~= '' do
    cursor = select(2, run(ctx, script, kind, 'paused', paused, cursor))
  end
  local queues, more = Stats.queues(ctx, '', nil, kind)
  show(ctx, 'warning', not queues[1] and more == '' and 'there are no jobs of this kind')
end

function Controls.pause(ctx, input)
  set_kind(ctx, input.kind, 'paused', '1')
end

function Controls.resume(ctx, input)
  set_kind(ctx, input.kind, 'running', '')
end

function Controls.pause_profile(ctx, input)
  change(ctx, 'profile', 'paused', require('manage.profile_pause'), 'paused', input.reason or '')
end

function Controls.resume_profile(ctx)
  change(ctx, 'profile', 'running', require('manage.profile_pause'), '', '')
end

return Controls
