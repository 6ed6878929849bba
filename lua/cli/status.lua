-- The redis-cli commands that say what the queues are doing, and why a job waits.
local BatchCommands = require('cli.batches')
local Calls = require('cli.calls')
local Claims = require('cli.claims')
local Fleet = require('engine.views.fleet')
local Heartbeats = require('lib.heartbeats')
local Holders = require('engine.scheduling.holders')
local Oldest = require('engine.views.oldest')
local Queues = require('engine.store.queues')
local Rejections = require('cli.rejections')
local Remedies = require('cli.remedies')
local Text = require('cli.text')
local Unserved = require('engine.views.unserved')
local Views = require('engine.views.views')

local STATUSES = {
  'queued',
  'delayed',
  'retrying',
  'blocked',
  'claimed',
  'expired',
  'exhausted',
  'completed',
  'failed',
}
local WAITING = 16 -- a position in a row of `Stats.count`
local MAX_WORKERS = 20
-- `status` ends its page early, after the current queue, once it has read this many index entries.
local MAX_ENTRIES_READ = 2000
local WORKERS_PER_ENTRY = 20 -- toward MAX_ENTRIES_READ, checking this many workers counts as reading one entry
local UNSERVED_WARNING = 'no worker serves this kind in this project'
local PAUSED_WARNING = 'every worker that serves this kind in this project is paused'
local SILENT_WARNING = 'its worker has gone silent, and has probably crashed'
local run = Calls.run
local show = Calls.show
local StatusCommands = {}

-- Lists the paused kinds, whose limit is 0. `status` also marks each paused queue, but a kind without jobs may have no
-- queue to mark.
local function show_paused_kinds(ctx)
  local limits = redis.call('HGETALL', ctx.prefix .. 'limits')
  for n = 1, #limits, 2 do
    show(ctx, 'paused kind', limits[n + 1] == '0' and limits[n])
  end
end

-- Lists the paused principals and holders. No queue is marked for them, because others may still claim its jobs.
-- Limits.drained bounds their number.
local function show_paused_callers(ctx)
  for _, field in ipairs(redis.call('HKEYS', ctx.prefix .. 'drained')) do
    show(ctx, 'paused principal', field:match('^principal:(.*)'))
  end
  local holders = Holders.list(ctx)
  for _, holder in ipairs(holders) do
    show(ctx, 'paused holder', holder)
  end
end

local function show_workers(ctx)
  local truncated, rows, cursor = run(ctx, require('queries.worker_list'), 'operator', '')
  local is_partial = truncated == 1 or cursor ~= ''
  show(ctx, 'live workers', (is_partial and 'at least ' or '') .. #rows)
  for n = 1, math.min(#rows, MAX_WORKERS) do
    local client_id, heartbeat = unpack(rows[n])
    local worker = Heartbeats.decode(heartbeat)
    if worker then
      local slots = worker.running .. ' of ' .. worker.concurrency .. ' slots busy at its last heartbeat'
      local status = Fleet.status(ctx, client_id, worker.holder)
      if status ~= 'live' then
        slots = status:gsub('_', ' ') .. ', ' .. slots
      end
      show(ctx, '  ' .. worker.holder .. ' as ' .. client_id, slots .. ', serves ' .. worker.spec)
    end
  end
  show(ctx, '  not shown', #rows > MAX_WORKERS and #rows - MAX_WORKERS)
  show(ctx, '  not counted', 'executors that call job_claim themselves')
end

local function show_waiting(ctx, job)
  if not job then
    return
  end
  if job.status == 'blocked' then
    show(ctx, '  oldest waiting', job.id .. ' blocked ' .. Text.relative_time(ctx, job.changed_at))
  elseif job.waiting_for or job.waiting_for_batch then
    show(ctx, '  next waiting', job.id .. ' ' .. Text.describe_wait(ctx, job))
  else
    local label = job.due_at and '  next waiting' or '  oldest waiting'
    show(ctx, label, job.id .. ' due ' .. Text.relative_time(ctx, job.ready_at))
  end
end

local function show_running(ctx, label, job)
  show(ctx, label, job and job.id .. ' ' .. Claims.describe(ctx, job))
end

local function warn_if_unserved(ctx, queue)
  local jobs, pause = Unserved.count(ctx, queue)
  show(ctx, '  warning', jobs > 0 and (pause and PAUSED_WARNING or UNSERVED_WARNING))
  -- The check may have compared the queue with every live worker. Count that toward the page's limit, so that a large
  -- fleet shortens the page instead of blocking Redis.
  if ctx.fleet and ctx.fleet.workers then
    ctx.entries_read = ctx.entries_read + #ctx.fleet.workers / WORKERS_PER_ENTRY
  end
end

function StatusCommands.status(ctx, input)
  show(ctx, 'profile', ctx.controls and ctx.controls.paused and 'paused' or 'running')
  Rejections.show(ctx)
  local _, cursor, damaged, rows = run(ctx, require('queries.queue_status'), 'operator', input.cursor or '')
  show(ctx, 'damaged jobs', damaged > 0 and damaged)
  show_paused_kinds(ctx)
  if not input.cursor then
    show_paused_callers(ctx)
    show_workers(ctx)
    BatchCommands.show_open(ctx)
  end
  for position, row in ipairs(rows) do
    local counts, limit, paused, stopped, rate = unpack(row)
    local parts = {}
    for n, status in ipairs(STATUSES) do
      if n == 1 or counts[n + 2] > 0 then
        table.insert(parts, counts[n + 2] .. ' ' .. status)
      end
    end
    if counts[WAITING] > 0 then
      table.insert(parts, counts[WAITING] .. ' waiting for a message')
    end
    if limit > 0 then
      table.insert(parts, 'limit ' .. limit)
    end
    if rate ~= '' then
      table.insert(parts, 'rate ' .. rate)
    end
    if stopped == 1 then
      table.insert(parts, (paused == 1 or ctx.controls.paused) and 'paused' or 'project paused')
    end
    show(ctx, counts[2] .. (counts[1] ~= '' and ' in ' or '') .. counts[1], table.concat(parts, ', '))
    local queue = Queues.get(ctx, counts[1], counts[2])
    warn_if_unserved(ctx, queue)
    show_waiting(ctx, Oldest.waiting(ctx, queue))
    show_running(ctx, '  longest running', Oldest.running(ctx, queue))
    if ctx.entries_read >= MAX_ENTRIES_READ and position < #rows then
      cursor = queue.name
      break
    end
  end
  Calls.show_cursor(ctx, cursor)
end

function StatusCommands.explain(ctx, input)
  local reply = { run(ctx, require('queries.job_explain'), 'operator', input.id) }
  local _, _, reason, ends_at, others, ready_at, ahead = unpack(reply)
  local group_delay_end, unserved, are_paused, is_silent, _, causes = unpack(reply, 12)
  local reasons = { reason, unpack(others) }
  local job = Views.job(ctx, input.id)
  show(ctx, 'status', job.status)
  show(ctx, 'reason', table.concat(reasons, ', '))
  Remedies.show(ctx, job, reasons, causes)
  show(ctx, 'waits for message', job.waiting_for)
  show_running(ctx, 'group held by', reason == 'group_full' and Oldest.running_in_group(ctx, job))
  show(ctx, 'warning', unserved > 0 and UNSERVED_WARNING)
  show(ctx, 'warning', are_paused == 1 and PAUSED_WARNING)
  show(ctx, 'warning', is_silent == 1 and SILENT_WARNING)
  show(ctx, 'ends', ends_at ~= '' and Text.relative_time(ctx, ends_at))
  show(ctx, 'group delay ends', group_delay_end ~= '' and Text.relative_time(ctx, group_delay_end))
  show(ctx, 'jobs ahead', ready_at ~= '' and ahead >= 0 and ahead)
end

return StatusCommands
