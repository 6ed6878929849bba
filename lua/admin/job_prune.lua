-- Deletes finished jobs, except those that changed after they were selected.
-- Flags:     allow-oom
-- Arguments: the event up to which jobs are already pruned; the event up to which they are afterwards; job IDs
-- Reply:     effect, 'unchanged' if another process has pruned in the meantime; `<jobs deleted> <their bytes>`
-- Cost:      O(log N) per job, and one step of engine.cascade
-- Retry:     returns the first result
local Cascade = require('engine.cascade')
local Counters = require('engine.counters')
local Dependencies = require('engine.dependencies')
local Failures = require('engine.failures')
local History = require('lib.history')
local Idempotency = require('lib.idempotency')
local Index = require('engine.index')
local Queues = require('engine.queues')
local Records = require('engine.records')
local Results = require('engine.results')
local Script = require('lib.script')
local int = require('lib.codec').int
local call = redis.call

-- The history must agree with the hash, or editing one field would get a live job deleted.
local function finished_by(ctx, job, upto)
  local number = tonumber(job.last_event)
  if not (Records.is_finished(job) and number and number <= upto) then return false end
  local event = History.get(ctx, number)
  if event then return event.name == 'job.' .. job.state and event.entity_id == job.id end
  local snapshot = History.snapshot(ctx, 'job:' .. job.id)
  return snapshot.state == job.state and snapshot.last_event == job.last_event
end

local function delete(ctx, job)
  local queue, lane_id = Queues.get(ctx, job.project, job.kind), call('HGET', job.key, 'lane_id')
  if lane_id then call('ZREM', ctx.prefix .. 'jobs_of:' .. lane_id, job.id) end
  if job.state == 'failed' then call('ZREM', Queues.key(ctx, 'failed', queue), job.id) end
  if job.has_dependents then Dependencies.parent_ended(ctx, job.id, 'missing') end
  History.forget(ctx, 'job:' .. job.id)
  call('UNLINK', job.key, ctx.prefix .. 'payload:' .. job.id, Failures.key(ctx, job.id), Results.key(ctx, job.id))
  Counters.stored(queue, -1, job.bytes)
  Counters.finished(queue, -1, job.bytes, job.state)
end

local function remove_queue(ctx, queue)
  local counts = ctx.prefix .. 'counts:' .. queue.project
  call('ZREM', ctx.prefix .. 'queues', queue.name)
  call('ZREM', ctx.prefix .. 'timers', queue.name)
  call('HDEL', counts, 'completed:' .. queue.kind, 'grouped:' .. queue.kind, 'markers:' .. queue.kind)
  if call('HGET', counts, 'jobs') == '0' then call('UNLINK', counts) end
end

return Script.operator(Index.buffered(function(ctx, after, upto, ...)
  if ctx.replay then return { 'replayed', ctx.replay } end
  local pruned = call('HGET', ctx.profile_key, 'pruned') or '0'
  if pruned ~= after or tonumber(upto) < tonumber(after) then return { 'unchanged', '' } end

  local count, bytes = 0, 0
  for _, job_id in ipairs({ ... }) do
    local job = Records.read(ctx, job_id)
    if job and finished_by(ctx, job, tonumber(upto)) then
      delete(ctx, job)
      count, bytes = count + 1, bytes + job.bytes
    end
  end
  Index.flush(ctx)
  for _, queue in ipairs(ctx.queues or {}) do
    if Index.is_empty(ctx, queue) then remove_queue(ctx, queue) end
  end
  call('HSET', ctx.profile_key, 'pruned', upto)
  local result = int(count) .. ' ' .. int(bytes)
  Idempotency.store(ctx, result)
  Cascade.step(ctx)
  return { 'written', result }
end), { guard_key = 'maintenance' })
