-- Explains whether the caller could claim a job now, and if not, why. An operator never claims, and neither does an
-- observer such as the dashboard. They learn whether the workers could.
-- Flags:     no-writes
-- Arguments: job ID; 'observer' or ''
-- Reply:     the fields of _JobReply in operations/reports/explain.py
-- Errors:    JOB_NOT_FOUND
-- Cost:      O(log N), plus O(MAX_PRINCIPALS) for an operator. If the job's kind or group is at its limit, also reads
--            a sample of its leases. If the job is claimable or claimed, also reads heartbeats (see fleet.lua).
local Blockers = require('engine.views.blockers')
local Causes = require('engine.views.causes')
local Controls = require('engine.scheduling.controls')
local Fleet = require('engine.views.fleet')
local Groups = require('engine.scheduling.groups')
local History = require('lib.history')
local Queues = require('engine.store.queues')
local RateLimits = require('engine.scheduling.rate_limits')
local Records = require('engine.store.records')
local Script = require('entry.script')
local Stats = require('engine.views.stats')
local Unserved = require('engine.views.unserved')
local Views = require('engine.views.views')
local int = require('lib.codec').int

local call = redis.call
local MAX_PRINCIPALS = 1000

-- Returns a principal that may claim from the project. If none is found, returns nil, a reason code, and whether the
-- search stopped at MAX_PRINCIPALS with principals left unchecked.
local function find_claimer(ctx, project)
  local principals = call('ZRANGE', ctx.prefix .. 'principals', 0, MAX_PRINCIPALS)
  local reason = 'no_principal_covers'
  for n = 1, math.min(#principals, MAX_PRINCIPALS) do
    if Fleet.may_claim(ctx, principals[n], project) then
      if not Controls.is_paused(ctx, 'principal', principals[n]) then
        return principals[n]
      end
      reason = 'principal_drained'
    end
  end
  return nil, reason, #principals > MAX_PRINCIPALS
end

-- Returns how many jobs are ahead of this job in its queue. If the job is due but not in the queue yet, it counts as
-- the last of its priority. Returns -1 if jobs of other groups wait too, whose turns depend on their slots.
local function count_ahead(ctx, queue, job)
  local ready = Queues.key(ctx, 'ready', queue)
  local grouped = job.group and Groups.queue_key(ctx, queue, job.group)
  local _, in_all_groups = Stats.count_due(ctx, queue)
  if in_all_groups > (grouped and call('ZCARD', grouped) or 0) then
    return -1
  end
  local score = call('ZSCORE', grouped or ready, job.id) or int(Queues.next_score(ctx, tonumber(job.priority)))
  local ahead = call('ZCOUNT', ready, '-inf', '(' .. score)
  local in_group = grouped and call('ZCOUNT', grouped, '-inf', '(' .. score) or 0
  if in_group > 0 and call('ZSCORE', ready, Groups.MARKER .. job.group) then
    ahead = ahead - 1
  end
  return ahead + in_group
end

return Script.query(function(ctx, job_id, role)
  local is_observer = ctx.operator or role == 'observer'
  local job = Views.job(ctx, job_id)
  if not job then
    return nil, 'JOB_NOT_FOUND'
  end
  local queue = Queues.get(ctx, job.project or '', job.kind or '')
  local others = {}
  local claimer
  local partial
  local reason, ends_at = Blockers.job(ctx, job)
  local customer_rate = reason == 'rate_limited' and RateLimits.per_customer(ctx, job.kind)
  local is_due = not reason or customer_rate or reason == 'group_full' or reason == 'group_delayed'
  if reason ~= 'terminal' and reason ~= 'damaged' then
    others = Blockers.controls(ctx, queue, is_observer)
    if ctx.operator then
      claimer, others[#others + 1], partial = find_claimer(ctx, job.project)
    end
  end
  if not reason and others[1] then
    reason = table.remove(others, 1)
  end
  if not reason then
    reason, ends_at = Blockers.kind(ctx, job.kind)
  end
  if not reason then
    reason, ends_at = Blockers.reservation(ctx, queue, job)
  end
  local unserved, pause = 0, nil
  if not reason then
    unserved, pause = Unserved.count(ctx, queue)
  end
  if pause and is_observer then
    reason, unserved, claimer = pause, 0, nil
  end
  local group_delay_end = Blockers.group_delay_end(ctx, job)
  if group_delay_end and reason ~= 'group_delayed' and reason ~= 'terminal' then
    table.insert(others, 'group_delayed')
  end
  local event = History.get(ctx, tonumber(Records.state_event(job)))
  return {
    ctx.now_text,
    Views.row(ctx, job),
    reason or 'claimable',
    ends_at or '',
    others,
    is_due and job.ready_at or '',
    is_due and count_ahead(ctx, queue, job) or 0,
    Controls.limit(ctx, queue.kind) or -1,
    event and event.name or '',
    claimer or '',
    partial and 1 or 0,
    group_delay_end or '',
    unserved,
    pause and 1 or 0,
    reason == 'leased' and Fleet.is_silent(ctx, job.owner, job.holder) and 1 or 0,
    customer_rate and customer_rate.text or '',
    Causes.list(ctx, job, { reason or 'claimable', unpack(others) }),
  }
end)
