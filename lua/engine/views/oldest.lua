-- Finds the jobs to look at first in a stuck queue: the longest-waiting job and the longest-running job.
--
-- No index is sorted by waiting or running time, so these functions compare a limited number of entries from each
-- index. They add most of their reads to `ctx.entries_read`, so that the caller can limit its total work.
local Codec = require('lib.codec')
local Groups = require('engine.scheduling.groups')
local Queues = require('engine.store.queues')
local Stats = require('engine.views.stats')
local Views = require('engine.views.views')

local MAX_READ = 1000
local MAX_SLOTS = 20000 -- the most entries to read from one project's `group_slots` hash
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

-- Appends the groups of the running jobs from `first` to `last` in a `group_slots` hash. A hash cannot be read by
-- range, so this slices the reply of HRANDFIELD, which keeps the stored order when it is asked for all the fields.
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

-- Lists the groups that may be full or delayed. No index holds just these groups, but each of them has a running job, a
-- slot timer or a delay. So this reads those three indexes as one list, and returns up to `count` entries from `offset`
-- on. The caller must skip duplicates, and entries whose `project` is not in `projects`. An entry has a `project` and a
-- `group`, or is empty for a timer that does not belong to a group.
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

-- Returns the set of groups in which a queue may have waiting jobs. `list_groups` finds the full and delayed groups,
-- and the others have a marker in the ready queue.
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

-- Returns the job that has been due the longest. If no job is due, returns the next to be due, or else a blocked job.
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
  local _, grouped = Stats.count_due(ctx, queue)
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

-- Returns the queue's longest-running job. It compares claim times and not lease ends, because a worker keeps renewing
-- the lease of a hung handler.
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
