-- Finds the jobs of a kind or a project without reading other jobs, for job_list.lua.
--
-- The index has a list of creation events for each queue, and one for each kind across all projects. An event leads to
-- its job through the sorted set `jobs`. All lists are in the sorted set `listing`. Its members are in lexical order,
-- and each is a segment of one list:
--
--   <project or *>:<kind>:<a lower bound of its events, in 16 digits> <event> <event> ...
--
-- A member for each job would take far more memory, and writing it at creation would slow down every enqueue. So
-- the steps of retention.lua derive the index from `jobs`, and a listing reads the newer jobs one by one. The profile's
-- hash says how far the index reaches:
--
--   listed_to   the creation event of the newest job in the index
--   listed      how many jobs are in the index
--
-- If `jobs` has another number of jobs up to that event, something has changed it without updating the index. Listings
-- then ignore the index, and the next steps build it anew.
local Auth = require('lib.auth')
local Codec = require('lib.codec')
local Heap = require('lib.heap')
local Records = require('engine.store.records')

local call = redis.call
local try_call = redis.pcall
local escape = Codec.escape
local int = Codec.int
local ALL_PROJECTS = '*'
local BOUND_DIGITS = 16
-- A segment is full when its events take about this many bytes.
local SEGMENT_BYTES = 500
-- Fewer new events than this do not justify the memory of a segment of their own.
local FEW_EVENTS = 16
-- The most queues of a project, or of the caller's grants, that a listing merges.
local MAX_QUEUES = 250
local ListingIndex = {}

function ListingIndex.key(ctx)
  return ctx.prefix .. 'listing'
end

local function list_name(project, kind)
  return escape(project) .. ':' .. escape(kind) .. ':'
end

local function segment_head(name, event)
  return name .. string.format('%016d', event)
end

-- Returns the segment of a list that has the newest events up to `event`, as its head and its events; or nil.
local function find_segment(ctx, name, event)
  local to = '(' .. segment_head(name, event + 1)
  local segment = call('ZRANGE', ListingIndex.key(ctx), to, '(' .. name, 'BYLEX', 'REV', 'LIMIT', '0', '1')[1]
  if segment then
    return segment:sub(1, #name + BOUND_DIGITS), segment:sub(#name + BOUND_DIGITS + 1)
  end
end

local function lower_bound(head)
  return tonumber(head:sub(-BOUND_DIGITS)) or 0
end

-- Returns the creation event up to which the index has every job, and how many jobs it has. Both are 0 if the index is
-- missing or out of step.
function ListingIndex.reach(ctx)
  local listed_to, listed = unpack(call('HMGET', ctx.profile_key, 'listed_to', 'listed'))
  listed_to = tonumber(listed_to)
  local is_valid = listed_to
    and (tonumber(try_call('ZCARD', ListingIndex.key(ctx))) or 0) > 0
    and call('ZCOUNT', ctx.prefix .. 'jobs', '(0', int(listed_to)) == tonumber(listed)
  if not is_valid then
    return 0, 0
  end
  return listed_to, tonumber(listed)
end

-- Writing

-- Deletes the index if it is out of step. Returns the same as `reach`.
function ListingIndex.discard_if_stale(ctx)
  local listed_to, listed = ListingIndex.reach(ctx)
  if listed == 0 then
    call('UNLINK', ListingIndex.key(ctx))
  end
  return listed_to, listed
end

-- Returns a function that adds an event to the two lists of a project and a kind. A list is an array of events with a
-- `name`, and joins `lists` when it gets its first event.
local function open_lists(lists)
  local by_kind = {}
  local function open(project, kind)
    local list = { name = list_name(project, kind) }
    by_kind[kind][project] = list
    lists[#lists + 1] = list
    return list
  end
  return function(project, kind, event)
    local by_project = by_kind[kind]
    if not by_project then
      by_project = {}
      by_kind[kind] = by_project
    end
    local of_queue = by_project[project] or open(project, kind)
    local of_kind = by_project[ALL_PROJECTS] or open(ALL_PROJECTS, kind)
    of_queue[#of_queue + 1] = event
    of_kind[#of_kind + 1] = event
  end
end

-- Stores a list's new events. A few join the list's last segment, unless that is full.
local function append(ctx, list)
  local key = ListingIndex.key(ctx)
  local events = ' ' .. table.concat(list, ' ')
  if #list < FEW_EVENTS then
    local head, stored = find_segment(ctx, list.name, list[1])
    if head and #stored < SEGMENT_BYTES then
      call('ZREM', key, head .. stored)
      events = stored .. events
    end
  end
  local first = 1
  while first do
    local following = events:find(' ', first + SEGMENT_BYTES, true)
    local segment = events:sub(first, (following or 0) - 1)
    call('ZADD', key, '0', segment_head(list.name, segment:match('%d+')) .. segment)
    first = following
  end
end

-- Returns the IDs and creation events of about `budget` jobs after the event `after` and before the event `before`, and
-- whether there may be more. Jobs that have the same event, which takes corruption, are never separated.
local function read_unlisted(ctx, after, before, budget)
  local key = ctx.prefix .. 'jobs'
  local from = '(' .. int(after)
  local to = before and '(' .. before or '+inf'
  local jobs = call('ZRANGE', key, from, to, 'BYSCORE', 'LIMIT', '0', int(budget), 'WITHSCORES')
  if #jobs < 2 * budget then
    return jobs, false
  end
  return call('ZRANGE', key, from, jobs[#jobs], 'BYSCORE', 'WITHSCORES'), true
end

-- Adds up to `budget` jobs of earlier calls to the index. If those were all, also adds this call's own jobs, which it
-- need not read. Returns whether there may be more to add.
function ListingIndex.extend(ctx, budget)
  local listed_to, listed = ListingIndex.discard_if_stale(ctx)
  local created = ctx.created or {}
  local jobs, more = read_unlisted(ctx, listed_to, created[2], budget)
  local lists = {}
  local add = open_lists(lists)
  local newest = jobs[#jobs]
  for n = 1, #jobs, 2 do
    local fields = Records.checked(try_call('HMGET', ctx.prefix .. 'job:' .. jobs[n], 'project', 'kind'))
    add(fields[1] or '', fields[2] or '', jobs[n + 1])
  end
  listed = listed + #jobs / 2
  if created[1] and not more then
    for n = 1, #created, 2 do
      add(created[n].project, created[n].kind, created[n + 1])
    end
    newest = created[#created]
    listed = listed + #created / 2
  end
  for _, list in ipairs(lists) do
    append(ctx, list)
  end
  if newest then
    call('HSET', ctx.profile_key, 'listed_to', newest, 'listed', int(listed))
  end
  return more
end

-- Rewrites a segment. Only its events from `lowest` to `highest` can be among those that `clean` removes from a text.
local function clean_segment(ctx, head, stored, lowest, highest, clean)
  local first = stored:find(' ' .. int(lowest), 1, true) or 1
  local _, last = stored:find('^%d*', (stored:find(' ' .. int(highest), first, true) or #stored) + 1)
  local kept = stored:sub(1, first - 1) .. clean(stored:sub(first, last)) .. stored:sub(last + 1)
  call('ZREM', ListingIndex.key(ctx), head .. stored)
  if kept ~= '' then
    call('ZADD', ListingIndex.key(ctx), '0', head .. kept)
  end
end

-- Removes a list's events, which must be in ascending order, with one rewrite of each segment that has any.
local function remove_events(ctx, list, clean)
  local n = 1
  while list[n] do
    local lowest = list[n]
    local head, stored = find_segment(ctx, list.name, lowest)
    if head then
      local newest = tonumber(stored:match('.* (%d+)')) or 0
      while list[n + 1] and list[n + 1] <= newest do
        n = n + 1
      end
      clean_segment(ctx, head, stored, lowest, list[n], clean)
    end
    n = n + 1
  end
end

-- Returns a function that removes `events` from a text. It caches its results, because the two lists of a kind that
-- only one project has are the same.
local function new_cleaner(events)
  local replacements, results = {}, {}
  for n = 1, #events do
    replacements[events[n]] = ''
  end
  return function(text)
    results[text] = results[text] or text:gsub(' (%d+)', replacements)
    return results[text]
  end
end

-- Takes jobs out of the index. Call it before they leave `jobs`. Each of `jobs` has a `project` and a `kind`.
function ListingIndex.remove(ctx, jobs, job_ids)
  local listed_to = tonumber(call('HGET', ctx.profile_key, 'listed_to')) or 0
  local events = call('ZMSCORE', ctx.prefix .. 'jobs', unpack(job_ids))
  local lists = {}
  local add = open_lists(lists)
  local removed, previous = 0, 0
  local is_ascending = true
  for n = 1, #jobs do
    local event = events[n] and events[n] + 0 -- half the cost of `tonumber`
    if event and event <= listed_to then
      add(jobs[n].project, jobs[n].kind, event)
      is_ascending = is_ascending and event > previous
      removed, previous = removed + 1, event
    end
  end
  local clean = new_cleaner(events)
  for _, list in ipairs(lists) do
    if not is_ascending then
      table.sort(list)
    end
    remove_events(ctx, list, clean)
  end
  if removed > 0 then
    call('HINCRBY', ctx.profile_key, 'listed', int(-removed))
  end
end

-- Reading

-- Whether both lists of a job have its creation event.
function ListingIndex.has(ctx, project, kind, event)
  for _, each in ipairs({ project, ALL_PROJECTS }) do
    local head, stored = find_segment(ctx, list_name(each, kind), event)
    if not (head and (stored .. ' '):find(' ' .. int(event) .. ' ', 1, true)) then
      return false
    end
  end
  return true
end

-- Adds the names of a project's lists to `names`, until there are more than MAX_QUEUES.
local function add_project_lists(ctx, names, project)
  local start = escape(project)
  local from = start .. ':'
  while #names <= MAX_QUEUES do
    -- ';' follows ':' in ASCII, so `<name>;` comes after everything that begins with `<name>:`.
    local segment = call('ZRANGE', ListingIndex.key(ctx), '(' .. from, '(' .. start .. ';', 'BYLEX', 'LIMIT', '0', '1')
    local name = segment[1] and segment[1]:match('^([^:]*:[^:]*):')
    if not name then
      return
    end
    names[#names + 1] = name .. ':'
    from = name .. ';'
  end
end

-- Returns the names of the lists that have the caller's jobs of a project and a kind, either of which may be nil. No
-- list has a job outside the caller's grants. Returns nil if it is cheaper to read all jobs.
function ListingIndex.select(ctx, project, kind)
  local projects
  if project then
    projects = project ~= ALL_PROJECTS and Auth.covers(ctx, project) and { project } or {}
  elseif ctx.has_wildcard then
    projects = kind and { ALL_PROJECTS }
  else
    projects = kind and Auth.projects(ctx) or Auth.few_projects(ctx)
  end
  if not projects then
    return nil
  end
  local names = {}
  for _, each in ipairs(projects) do
    if kind then
      names[#names + 1] = list_name(each, kind)
    else
      add_project_lists(ctx, names, each)
    end
  end
  return (kind or #names <= MAX_QUEUES) and names or nil
end

-- Moves a reader of a list to the newest event before `reader.score`, and returns whether there is one.
local function advance(ctx, reader)
  local events = reader.events
  while true do
    local event = tonumber(table.remove(events) or '')
    if event and event < reader.score then
      reader.score = event
      return true
    elseif not event then
      local head, stored = find_segment(ctx, reader.name, reader.unread_to)
      if not head or lower_bound(head) > reader.unread_to then
        return false
      end
      for text in stored:gmatch('%d+') do
        events[#events + 1] = text
      end
      reader.unread_to = lower_bound(head) - 1
    end
  end
end

-- Returns an iterator over the events of the named lists that come before the event `before`, newest first.
function ListingIndex.merge(ctx, names, before)
  local readers = {}
  local function push(reader)
    if advance(ctx, reader) then
      Heap.push(readers, reader)
    end
  end
  for _, name in ipairs(names) do
    push({ name = name, score = before, unread_to = before - 1, events = {} })
  end
  return function()
    local reader = readers[1] and Heap.pop(readers)
    if reader then
      local event = reader.score
      push(reader)
      return event
    end
  end
end

return ListingIndex
