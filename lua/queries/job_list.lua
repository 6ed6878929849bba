-- Lists the jobs that the caller may see and that match the filters, newest first. See also job_list_by_status.
-- Flags:     no-writes
-- Arguments: cursor (an event number, or ''); count; filters, as a JSON object of job fields and their required values
--            (see views.lua); 'details' or ''
-- Reply:     time, next cursor ('' at the end); per job: its cursor, its row and, if asked for, its details
-- Cost:      O(log N + MAX_READ); stops after Limits.chunk_bytes of details
local Auth = require('lib.auth')
local Script = require('entry.script')
local Views = require('engine.views.views')

local MAX_READ = 200

-- Lists the matching jobs of a sorted set that is scored by creation event. Returns whether there may be more.
local function scan_index(ctx, page, key)
  local from = page.cursor == '' and '+inf' or '(' .. page.cursor
  local entries = redis.call('ZRANGE', key, from, '-inf', 'BYSCORE', 'REV', 'LIMIT', 0, MAX_READ, 'WITHSCORES')
  for n = 1, #entries, 2 do
    page.cursor = entries[n + 1]
    Views.add_to_page(ctx, page, page.cursor, entries[n])
    if Views.is_full(page) then
      return true
    end
  end
  return #entries == 2 * MAX_READ
end

return Script.query(function(ctx, cursor, count, filters, details)
  local page = Views.new_page(count, filters, details)
  page.cursor = cursor
  filters = page.filters
  local more
  if filters.lane_id then
    local project = redis.call('HGET', ctx.prefix .. 'lane:' .. filters.lane_id, 'project')
    more = Auth.covers(ctx, project or '') and scan_index(ctx, page, ctx.prefix .. 'jobs_of:' .. filters.lane_id)
  else
    more = scan_index(ctx, page, ctx.prefix .. 'jobs')
  end
  return { ctx.now_text, more and page.cursor or '', page.rows }
end)
