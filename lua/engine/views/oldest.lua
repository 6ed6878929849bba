-- Finds the jobs to look at first in a stuck queue: those that have waited and run the longest.
--
-- No index has either order, so this compares up to MAX_READ entries of each index that it reads. It adds their number
-- to `ctx.entries_read`, by which the caller bounds its work.
local Codec = require('lib.codec')
local Groups = require('engine.scheduling.groups')
local Queues = require('engine.store.queues')
local Stats = require('engine.views.stats')
local Views = require('engine.views.views')

local MAX_READ = 1000
local Oldest = {}

local function read(ctx, ...)
  local entries = redis.call(...)
  ctx.entries_read = ctx.entries_read + #entries
  return entries
end

-- Returns the job with the earliest time in `field`, if any.
local function earliest(ctx, job_ids, field)
  local found
  local found_at = math.huge
  for _, job_id in ipairs(job_ids) do
    local job = Views.job(ctx, job_id)
    local at = job and tonumber(job[field])
    if at and at < found_at then
      found = job
      found_at = at
    end
  end
  return found
end

-- No index lists the groups with waiting jobs, but each has a marker, a running job, a delay or a slot timer.
local function find_groups(ctx, queue)
  local groups = {}
  local slots = read(ctx, 'HRANDFIELD', Groups.slots_key(ctx, queue.project), MAX_READ, 'WITHVALUES')
  for n = 2, #slots, 2 do
    groups[slots[n]] = true
  end
  local name = Codec.escape(queue.project) .. ':'
  local prefixes = { ['ready:' .. queue.name] = Groups.MARKER, group_delays = name, rechecks = 'group ' .. name }
  for index, prefix in pairs(prefixes) do
    for _, entry in ipairs(read(ctx, 'ZRANGE', ctx.prefix .. index, 0, MAX_READ - 1)) do
      if entry:sub(1, #prefix) == prefix then
        groups[entry:sub(#prefix + 1)] = true
      end
    end
  end
  return groups
end

-- Returns the job that has been due the longest. Without one, returns the next to be due, or else a blocked one.
function Oldest.waiting(ctx, queue)
  local job_ids = {}
  local function add_first(index, last_score)
    local key = Queues.key(ctx, index, queue)
    job_ids[#job_ids + 1] = read(ctx, 'ZRANGE', key, '-inf', last_score, 'BYSCORE', 'LIMIT', 0, 1)[1]
  end
  local function add_oldest(key)
    local _, job_id = Stats.oldest_ready(ctx, queue, key)
    job_ids[#job_ids + 1] = job_id
  end
  add_oldest(Queues.key(ctx, 'ready', queue))
  local _, _, grouped = Stats.count(ctx, queue)
  if grouped > 0 then
    for group in pairs(find_groups(ctx, queue)) do
      add_oldest(Groups.queue_key(ctx, queue, group))
    end
  end
  add_first('leases', ctx.now_text)
  add_first('delayed', '+inf')
  add_first('retrying', '+inf')
  if not job_ids[1] then
    add_first('blocked', '+inf')
  end
  return earliest(ctx, job_ids, 'ready_at')
end

-- Returns the job that was claimed first. The order of leases does not tell, because a hung handler's is still renewed.
function Oldest.running(ctx, queue)
  local job_ids = {}
  for _, index in ipairs({ 'leases', 'last_leases' }) do
    local key = Queues.key(ctx, index, queue)
    for _, job_id in ipairs(read(ctx, 'ZRANGE', key, '(' .. ctx.now_text, '+inf', 'BYSCORE', 'LIMIT', 0, MAX_READ)) do
      table.insert(job_ids, job_id)
    end
  end
  return earliest(ctx, job_ids, 'changed_at')
end

-- Returns the job that has held a slot of this job's group the longest. It may be of another kind.
function Oldest.running_in_group(ctx, job)
  local key = Groups.key(ctx, 'group_leases', job.project, job.group)
  return earliest(ctx, read(ctx, 'SRANDMEMBER', key, MAX_READ), 'changed_at')
end

return Oldest
