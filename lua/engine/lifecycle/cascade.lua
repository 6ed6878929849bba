-- Releases or fails the dependents of jobs that have ended (see dependencies.lua), in bounded steps.
--
-- Parents are handled in the order in which they ended, and a dependent that fails joins the back of that line, so a
-- chain needs no recursion. Unfinished steps count as a due timer, which claims and idle workers continue.
-- A step first fails overdue jobs (see deadlines.lua), which may be parents too.
local Deadlines = require('engine.lifecycle.deadlines')
local Dependencies = require('engine.store.dependencies')
local Index = require('engine.lifecycle.index')
local Queues = require('engine.store.queues')
local Records = require('engine.store.records')
local Timers = require('engine.lifecycle.timers')
local Transitions = require('engine.lifecycle.transitions')

local call = redis.call
local LINKS_PER_STEP = 100
local Cascade = {}

-- Fails a job because of a parent.
function Cascade.fail(ctx, job, parent_id, status)
  local verb = status == 'failed' and ' ' or ' is '
  Transitions.fail_as_system(ctx, job, 'dependency ' .. parent_id .. verb .. status)
end

local function unblock(ctx, job)
  call('HDEL', job.key, 'blocked_by')
  if job.state ~= 'queued' then
    return
  end
  local queue = Queues.get(ctx, job.project, job.kind)
  local due_at = tonumber(call('HGET', job.key, 'due_at'))
  Index.remove(ctx, queue, job)
  call('HSET', job.key, 'ready_at', ctx.now_text)
  job.blocked_by = nil
  Index.add(ctx, queue, job, due_at)
end

-- Returns whether a job must wait after all, for parents that had ended but were retried since.
local function wait_for_retried(ctx, job, ended_id)
  local blocked_by = job.blocked_by
  Dependencies.refresh(ctx, job, ended_id)
  if job.blocked_by then
    Dependencies.link(ctx, job)
    return true
  end
  job.blocked_by = blocked_by -- tells Index.remove where the job is
end

-- Applies a parent's end to one dependent, which fails, is unblocked or keeps waiting for its other parents. Returns
-- whether the dependent still needs this parent to complete.
local function visit(ctx, job_id, parent_id, status)
  local job = Records.read(ctx, job_id)
  local parents = ' ' .. (job and job.blocked_by or '')
  local first, last = parents:find(' ' .. parent_id, 1, true)
  if not first then
    return
  end
  if status ~= 'completed' and not Dependencies.accepts_failure(job, parent_id) then
    if job.state == 'queued' then
      Cascade.fail(ctx, job, parent_id, status)
    end
    return true
  end
  local others = (parents:sub(1, first - 1) .. parents:sub(last + 1)):sub(2)
  if others == '' then
    if not (job.after_any and wait_for_retried(ctx, job, parent_id)) then
      unblock(ctx, job)
    end
  else
    call('HSET', job.key, 'blocked_by', others)
  end
end

-- Visits up to `count` dependents, and returns how many. A failure does not affect jobs requeued after it.
local function visit_dependents(ctx, entry, ended_at, count)
  local parent_id, status = entry:match('^(%S*) ?(.*)')
  local key = Dependencies.key(ctx, parent_id)
  local final = status == 'completed' or status == 'missing'
  -- A key of the wrong type reads as empty, so that it cannot stop every claim.
  local job_ids =
    redis.pcall('ZRANGE', key, final and 0 or 1, final and '+inf' or ended_at, 'BYSCORE', 'LIMIT', 0, count)
  for _, job_id in ipairs(job_ids) do
    local is_needed = visit(ctx, job_id, parent_id, status)
    if final or not is_needed then
      call('ZREM', key, job_id)
    else
      call('ZADD', key, 0, job_id)
    end
  end
  return #job_ids
end

-- Fails a bounded number of overdue jobs, and then releases or fails a bounded number of the dependents of ended jobs.
-- Call it only between state changes, and never in a call that is rejected.
function Cascade.step(ctx)
  if ctx.next_deadline <= ctx.now then
    Timers.promote(ctx)
    Deadlines.step(ctx)
  end
  if not Dependencies.pending(ctx) then
    return
  end
  Timers.promote(ctx) -- jobs that are already due go first
  local key = ctx.prefix .. 'ended_parents'
  local budget = LINKS_PER_STEP
  while budget > 0 do
    local entry, ended_at = unpack(call('ZRANGE', key, 0, 0, 'WITHSCORES'))
    if not entry then
      break
    end
    local visited = visit_dependents(ctx, entry, ended_at, budget)
    if visited < budget then
      call('ZREM', key, entry)
    end
    budget = budget - math.max(1, visited)
  end
  Index.flush(ctx)
end

-- Does a bounded part of the work that has become due: queues the jobs whose delay or lease has ended, fails overdue
-- jobs, and releases or fails dependents. Returns how many delays and leases it ended, or nil if it checked none.
function Cascade.advance(ctx)
  if ctx.next_due > ctx.now and ctx.next_deadline > ctx.now then
    return
  end
  local promoted = Timers.promote(ctx)
  Cascade.step(ctx)
  return promoted
end

return Cascade
