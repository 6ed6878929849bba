-- Lists the jobs that have one status. A call covers one page of the caller's queues, and merges their indexes (see
-- index.lua). So there are two cursors: the queue cursor selects the page, and the job cursor a position in its jobs.
--
-- The job cursor is `<score>:<job ID>`. It stays valid after that job has left the index. A job keeps its score when
-- timers.lua moves it from a lease index to `expired` or `exhausted`, so that move does not disturb the order.
-- Flags:     no-writes
-- Arguments: direction (1 or -1), job cursor, count, filters (as in job_list, but a status is required), queue cursor,
--            'details' or '', a queue cursor at which to end or ''. The filter `inbox` lists the jobs that wait for
--            the message of that name, or with '' for any (see inbox.lua)
-- Reply:     time, next job cursor ('' at the end), the jobs (as in job_list), next queue cursor
-- Errors:    with the filter `batch_id`: BATCH_NOT_FOUND
-- Cost:      O(grants), O(log^2 N) per queue, and O(log N) per job for at most MAX_READ jobs
local Batches = require('engine.store.batches')
local Inbox = require('engine.store.inbox')
local Queues = require('engine.store.queues')
local Script = require('entry.script')
local Stats = require('engine.views.stats')
local Views = require('engine.views.views')
local int = require('lib.codec').int

local call = redis.call
local MAX_READ = 250
local INDEXES = {
  delayed = { delayed = 'future' },
  retrying = { retrying = 'future' },
  blocked = { blocked = 'all' },
  claimed = { leases = 'future', last_leases = 'future' },
  expired = { leases = 'due', expired = 'all' },
  exhausted = { last_leases = 'due', exhausted = 'all' },
  failed = { failed = 'all' },
}

-- The sorted sets that together have the failed jobs of all queues, with the scores that they have in `failed`.
local ALL_FAILED = { 'finished:failed', 'finished:never_ran', 'finished:batch_never_ran', 'held' }

-- Returns the first number in [low, high) that fails the test, or `high`.
local function bisect(low, high, test)
  while low < high do
    local middle = math.floor((low + high) / 2)
    if test(middle) then
      low = middle + 1
    else
      high = middle
    end
  end
  return low
end

-- Returns the ranks [low, high) of an index that lie beyond the cursor. `part` selects the entries by score: 'due' (up
-- to now), 'future' or 'all'.
local function open_range(ctx, merge, key, part)
  local low = 0
  local high = call('ZCOUNT', key, '-inf', part == 'due' and ctx.now_text or '+inf')
  if high > 0 and part == 'future' then
    low = call('ZCOUNT', key, '-inf', ctx.now_text)
  end
  local score, job_id = merge.cursor:match('^(%d+):(.*)')
  if score and low < high then
    local rank = bisect(call('ZCOUNT', key, '-inf', '(' .. score), call('ZCOUNT', key, '-inf', score), function(n)
      local member = call('ZRANGE', key, n, n)[1]
      return member < job_id or merge.ascending and member == job_id
    end)
    if merge.ascending then
      low = math.max(low, rank)
    else
      high = math.min(high, rank)
    end
  end
  return { key = key, low = low, high = high }
end

-- Reads a range's next entry, and inserts the range into `merge.ranges`. That list is kept sorted, so that its last
-- range always has the next job to list.
local function advance(merge, range)
  if range.low >= range.high then
    return
  end
  local ranges = merge.ranges
  local rank = merge.ascending and range.low or range.high - 1
  if merge.ascending then
    range.low = rank + 1
  else
    range.high = rank
  end
  local job_id, score = unpack(call('ZRANGE', range.key, rank, rank, 'WITHSCORES'))
  range.job_id = job_id
  range.score = tonumber(score)
  table.insert(
    ranges,
    bisect(1, #ranges + 1, function(n)
      local other = ranges[n]
      return (range.score < other.score or range.score == other.score and job_id < other.job_id) == merge.ascending
    end),
    range
  )
end

local function open_queue(ctx, merge, queue, filters)
  if filters.inbox then
    return advance(merge, open_range(ctx, merge, Inbox.key(ctx, queue, filters.inbox), 'all'))
  end
  for index, part in pairs(INDEXES[filters.status]) do
    advance(merge, open_range(ctx, merge, Queues.key(ctx, index, queue), part))
  end
end

return Script.query(function(ctx, direction, cursor, count, filters, queue_cursor, details, last_queue)
  local page = Views.new_page(count, filters, details)
  filters = page.filters
  if filters.batch_id then
    local batch, problem = Batches.get_visible(ctx, filters.batch_id)
    if not batch then
      return nil, problem
    end
    filters.project = filters.project or batch.project
  end
  local merge = { ascending = direction == '1', cursor = cursor, ranges = {} }
  local queues = {}
  if filters.status == 'damaged' then
    advance(merge, open_range(ctx, merge, ctx.prefix .. 'damaged', 'all'))
  elseif filters.status == 'failed' and ctx.has_wildcard and not (filters.project or filters.kind) then
    for _, index in ipairs(ALL_FAILED) do
      advance(merge, open_range(ctx, merge, ctx.prefix .. index, 'all'))
    end
    queue_cursor = ''
  elseif filters.inbox and ctx.has_wildcard and not (filters.project or filters.kind) then
    queues, queue_cursor = { Inbox.ALL_QUEUES }, ''
  else
    local last = last_queue ~= '' and last_queue
    queues, queue_cursor = Stats.queues(ctx, queue_cursor, filters.project, filters.kind, last)
  end
  for _, queue in ipairs(queues) do
    open_queue(ctx, merge, queue, filters)
  end
  filters.inbox = nil
  for _ = 1, MAX_READ do
    if not merge.ranges[1] or Views.is_full(page) then
      break
    end
    local range = table.remove(merge.ranges)
    cursor = int(range.score) .. ':' .. range.job_id
    Views.add_to_page(ctx, page, cursor, range.job_id)
    advance(merge, range)
  end
  return { ctx.now_text, merge.ranges[1] and cursor or '', page.rows, queue_cursor }
end)
