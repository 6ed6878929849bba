-- Lists jobs by their last event, or those of a lane by their first; newest first. See also job_list_by_status.
-- Flags:     no-writes
-- Arguments: cursor (an event number, or ''), count, filters as JSON: field values (see engine.views)
-- Reply:     time, next cursor ('' at the end); per job: its cursor and its row
-- Cost:      O(log N + MAX_SCANNED)
local Auth = require('lib.auth')
local History = require('lib.history')
local Script = require('lib.script')
local Views = require('engine.views')
local int = require('lib.codec').int
local MAX_SCANNED, MAX_READ = 500, 200

-- Moves the cursor to an event and lists its job, if it has one that matches. Returns whether the page is complete.
local function visit(ctx, page, number, job_id)
  page.cursor, page.scanned = int(number), page.scanned + 1
  if job_id and not page.seen[job_id] then -- only a job's newest event can be its last
    page.seen[job_id], page.read = true, page.read + 1
    local job = Views.job(ctx, job_id)
    if job and (page.filters.lane_id or job.last_event == page.cursor) and Views.matches(job, page.filters) then
      page.rows[#page.rows + 1] = { page.cursor, Views.row(ctx, job) }
    end
  end
  return #page.rows == page.count or page.read == MAX_READ or page.scanned == MAX_SCANNED
end

local function scan_history(ctx, page)
  for event in History.scan(ctx, page.cursor, true) do
    local relevant = event.name:find('^job%.') and (page.filters.project or event.project) == event.project
    if visit(ctx, page, event.number, relevant and Auth.covers(ctx, event.project) and event.entity_id) then
      return true
    end
  end
end

-- Scans a sorted set that is scored by event number. `id_pattern` extracts the job ID from a member.
local function scan_index(ctx, page, key, id_pattern)
  local from = page.cursor == '' and '+inf' or '(' .. page.cursor
  local entries = redis.call('ZRANGE', key, from, '-inf', 'BYSCORE', 'REV', 'LIMIT', 0, MAX_READ, 'WITHSCORES')
  for n = 1, #entries, 2 do
    if visit(ctx, page, tonumber(entries[n + 1]), entries[n]:match(id_pattern)) then return true end
  end
  return #entries == 2 * MAX_READ
end

return Script.query(function(ctx, cursor, count, filters)
  filters = cjson.decode(filters)
  local page =
    { cursor = cursor, count = tonumber(count), filters = filters, rows = {}, seen = {}, scanned = 0, read = 0 }
  local more
  if filters.lane_id then
    local project = redis.call('HGET', ctx.prefix .. 'lane:' .. filters.lane_id, 'project')
    more = Auth.covers(ctx, project or '') and scan_index(ctx, page, ctx.prefix .. 'jobs_of:' .. filters.lane_id, '.*')
  else -- `carried` has the entities whose events were trimmed
    more = scan_history(ctx, page) or scan_index(ctx, page, ctx.prefix .. 'carried', '^job:(.*)')
  end
  return { ctx.now_text, more and page.cursor or '', page.rows }
end)
