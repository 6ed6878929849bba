-- Lists the jobs that the caller may see and that match the filters, newest first. See also job_list_by_status.
-- Flags:     no-writes
-- Arguments: cursor (an event number, or ''); count; filters, as a JSON object of job fields and their required values
--            (see views.lua), and `parent_id` for a parent's dependents; 'details' or ''
-- Reply:     time, next cursor ('' at the end); per job: its cursor, its row and, if asked for, its details
-- Errors:    with the filter `batch_id`: BATCH_NOT_FOUND
-- Cost:      O(log N) per grant or queue, and per job for at most 2 * MAX_READ jobs;
--            stops after Limits.chunk_bytes of details
local Auth = require('lib.auth')
local Batches = require('engine.store.batches')
local Dependencies = require('engine.store.dependencies')
local ListingIndex = require('engine.store.listing_index')
local Script = require('entry.script')
local Views = require('engine.views.views')
local int = require('lib.codec').int

local MAX_READ = 200

-- Lists the matching jobs of a sorted set that is scored by creation event, down to the score `oldest`, if that is
-- given. Returns whether there may be more.
local function scan_index(ctx, page, key, oldest)
  local from = page.cursor == '' and '+inf' or '(' .. page.cursor
  local entries =
    redis.call('ZRANGE', key, from, oldest or '-inf', 'BYSCORE', 'REV', 'LIMIT', 0, MAX_READ, 'WITHSCORES')
  for n = 1, #entries, 2 do
    page.cursor = entries[n + 1]
    Views.add_to_page(ctx, page, page.cursor, entries[n])
    if Views.is_full(page) then
      return true
    end
  end
  return #entries == 2 * MAX_READ
end

-- Lists a batch's jobs from the smallest index that has them all. Its completed jobs have no index of their own, so
-- they are found among the jobs that were created while it was filled. For the rare statuses, see job_list_by_status.
local function scan_batch(ctx, page, batch)
  local status = page.filters.status
  if status == 'pending' then -- not a job's status: it selects all that the batch still waits for
    page.filters.status = nil
  end
  if status and status ~= 'completed' then
    return scan_index(ctx, page, Batches.jobs_key(ctx, batch, status == 'failed' and 'failed' or 'pending'))
  end
  page.cursor = int(math.min(tonumber(page.cursor) or math.huge, batch.last_event + 1))
  return scan_index(ctx, page, ctx.prefix .. 'jobs', batch.first_event)
end

-- Lists the jobs of the whole profile. If possible, reads only those of the kind, the project and the caller's grants.
local function scan_profile(ctx, page)
  local key = ctx.prefix .. 'jobs'
  local listed_to = ListingIndex.reach(ctx)
  local names = listed_to > 0 and ListingIndex.select(ctx, page.filters.project, page.filters.kind)
  if not names then
    return scan_index(ctx, page, key)
  end
  local before = math.min(tonumber(page.cursor) or math.huge, listed_to + 1)
  if scan_index(ctx, page, key, '(' .. int(listed_to)) then
    return true
  end
  local next_event = ListingIndex.merge(ctx, names, before)
  for _ = 1, MAX_READ do
    local event = next_event()
    if not event then
      return false
    end
    page.cursor = int(event)
    for _, job_id in ipairs(redis.call('ZRANGE', key, page.cursor, page.cursor, 'BYSCORE')) do
      Views.add_to_page(ctx, page, page.cursor, job_id)
    end
    if Views.is_full(page) then
      break
    end
  end
  return true
end

return Script.query(function(ctx, cursor, count, filters, details)
  local page = Views.new_page(count, filters, details)
  page.cursor = cursor
  filters = page.filters
  local more
  if filters.batch_id then
    local batch, problem = Batches.get_visible(ctx, filters.batch_id)
    if not batch then
      return nil, problem
    end
    more = scan_batch(ctx, page, batch)
  elseif filters.parent_id then
    local key = Dependencies.key(ctx, filters.parent_id)
    filters.parent_id = nil
    more = scan_index(ctx, page, key)
  elseif filters.lane_id then
    local project = redis.call('HGET', ctx.prefix .. 'lane:' .. filters.lane_id, 'project')
    more = Auth.covers(ctx, project or '') and scan_index(ctx, page, ctx.prefix .. 'jobs_of:' .. filters.lane_id)
  else
    more = scan_profile(ctx, page)
  end
  return { ctx.now_text, more and page.cursor or '', page.rows }
end)
