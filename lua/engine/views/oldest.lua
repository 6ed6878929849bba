-- Finds the jobs to look at first in a stuck queue: those that have waited and run the longest.
--
-- No index has either order, so this compares a bounded number of entries of each index. It adds their number
-- to `ctx.entries_read`, by which the caller bounds its work.
local Codec = require('lib.codec')
local Groups = require('engine.scheduling.groups')
local Queues = require('engine.store.queues')
local Stats = require('engine.views.stats')
local Views = require('engine.views.views')

local MAX_READ = 1000
local MAX_SLOTS = 20000 -- per project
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

-- A hash has no ranks, but HRANDFIELD returns all of its fields in their stored order if it is asked for as many.
local function add_running_groups(ctx, entries, index, first, last)
  local job_ids = read(ctx, 'HRANDFIELD', index.key, MAX_SLOTS)
  for _, group in ipairs(redis.call('HMGET', index.key, unpack(job_ids, first + 1, last + 1))) do
    table.insert(entries, { project = index.project, group = group })
  end
end

local function add_timed_groups(ctx, entries, index, first, last)
  for _, member in ipairs(read(ctx, 'ZRANGE', index.key, first, last)) do
    local entry = {}
    if member:sub(1, #index.prefix) == index.prefix then
      entry.project, entry.group = Codec.split(member:sub(#index.prefix + 1))
    end
    table.insert(entries, entry)
  end
end

-- No index lists the full or delayed groups, but each has a running job, a delay or a slot timer. This reads those
-- indexes as one list, and returns up to `count` entries from `offset` on, each with its `project` and `group`.
-- The caller must skip the entries that are not of its projects. A group can appear more than once.
function Oldest.list_groups(ctx, projects, offset, count)
  local entries = {}
  local function take(add, index, size)
    local last = math.min(size, offset + count - #entries) - 1
    if offset <= last then
      add(ctx, entries, index, offset, last)
    end
    offset = math.max(0, offset - size)
  end
  for _, project in ipairs(projects) do
    local key = Groups.slots_key(ctx, project)
    take(add_running_groups, { key = key, project = project }, math.min(MAX_SLOTS, redis.call('HLEN', key)))
  end
  local timers = ctx.prefix .. 'rechecks'
  take(add_timed_groups, { key = timers, prefix = 'group ' }, redis.call('ZCARD', timers))
  local delays = ctx.prefix .. 'group_delays'
  take(add_timed_groups, { key = delays, prefix = '' }, redis.call('ZCARD', delays))
  return entries
end

-- Returns the groups in which a queue may have waiting jobs. Those that are neither full nor delayed have a marker.
local function find_groups(ctx, queue)
  local groups = {}
  for _, entry in ipairs(Oldest.list_groups(ctx, { queue.project }, 0, 2 * MAX_READ)) do
    if entry.project == queue.project then
      groups[entry.group] = true
    end
  end
  for _, entry in ipairs(read(ctx, 'ZRANGE', Queues.key(ctx, 'ready', queue), 0, MAX_READ - 1)) do
    if entry:sub(1, 1) == Groups.MARKER then
      groups[entry:sub(2)] = true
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
