-- Decides whether a new job may join a batch. These functions write nothing.
local Auth = require('lib.auth')
local Batches = require('engine.store.batches')
local Codec = require('lib.codec')
local Filling = require('engine.creation.filling')

local call = redis.call
-- How many of a project's queues, and of their leases, one call reads in search of a batch's running jobs.
local MAX_QUEUES = 250
local MAX_LEASES = 1000
local LEASES_PER_READ = 25
local LEASE_INDEXES = { 'leases:', 'last_leases:' }
local BatchAdmission = {}

-- Whether the sorted set of leases at `key` may hold one of the batch's jobs. True if there are too many to read.
local function may_hold_job(ctx, batch, key)
  local first = 0
  while (ctx.leases_read or 0) < MAX_LEASES do
    local job_ids = call('ZRANGE', key, first, first + LEASES_PER_READ - 1)
    if not job_ids[1] then
      return false
    end
    for _, score in ipairs(call('ZMSCORE', Batches.jobs_key(ctx, batch, 'pending'), unpack(job_ids))) do
      if score then
        return true
      end
    end
    first = first + #job_ids
    ctx.leases_read = (ctx.leases_read or 0) + #job_ids
  end
  return true
end

-- Whether one of the batch's jobs may be running. A caller does not say which job it runs, so this stands in for that.
local function may_have_running_job(ctx, batch)
  local project = Codec.escape(batch.project)
  local names = call(
    'ZRANGE',
    ctx.prefix .. 'queues',
    '[' .. project .. ':',
    '(' .. project .. ';',
    'BYLEX',
    'LIMIT',
    0,
    MAX_QUEUES
  )
  if not names[1] then
    return false
  end
  -- Only a queue that has a timer can have a lease.
  for n, timer in ipairs(call('ZMSCORE', ctx.prefix .. 'timers', unpack(names))) do
    for _, index in ipairs(timer and LEASE_INDEXES or {}) do
      if may_hold_job(ctx, batch, ctx.prefix .. index .. names[n]) then
        return true
      end
    end
  end
  return #names == MAX_QUEUES
end

-- Returns the batch if it takes jobs, or nil and an error. It does while it is open, or while one of its jobs runs.
-- Its filler may add jobs only until it has closed it. `filler` is the ID of the job that calls, if known.
function BatchAdmission.find(ctx, batch_id, kind, filler)
  local known = ctx.batches and ctx.batches[batch_id]
  if known and known.takes_jobs and not filler then
    return known
  end
  -- Read the wildcard grant, which the authentication of a create skips.
  if ctx.has_wildcard == nil then
    ctx.has_wildcard = Auth.granted(ctx, '*')
  end
  local batch, problem = Batches.get_visible(ctx, batch_id)
  if not batch then
    return nil, problem
  end
  if filler and filler == batch.filler and not batch.cancelled then
    if Filling.has_all_jobs(batch) then
      return nil, Filling.refuse_late(batch, kind)
    end
    return batch
  end
  if batch.takes_jobs == nil then
    batch.takes_jobs = batch.status == 'open'
      or batch.status == 'running' and not batch.cancelled and may_have_running_job(ctx, batch)
  end
  if not batch.takes_jobs then
    return nil, 'BATCH_CLOSED'
  end
  return batch
end

return BatchAdmission
