-- Lists the batches that the caller may see, newest first. Those of other projects are read only if the
-- caller has too many grants to list (see `Auth.projects`).
-- Flags:     no-writes
-- Arguments: cursor (a batch's position, or ''); count; a JSON object that may have `status`, `project` and `name`
-- Reply:     time, next cursor ('' at the end); per batch: its cursor and its row (see batch_views.lua)
-- Errors:    none
-- Cost:      O(grants), and O(log N) per batch for at most MAX_READ batches
local Auth = require('lib.auth')
local BatchViews = require('engine.views.batch_views')
local Batches = require('engine.store.batches')
local Heap = require('lib.heap')
local Script = require('entry.script')

local MAX_READ = 250

-- Returns the projects whose listings to merge. The listing of '*' has every project's batches.
local function projects_to_read(ctx, project)
  if project then
    return project ~= '*' and Auth.covers(ctx, project) and { project } or {}
  end
  return ctx.has_wildcard and { '*' } or Auth.projects(ctx) or { '*' }
end

return Script.query(function(ctx, cursor, count, encoded_filters)
  local filters = cjson.decode(encoded_filters)
  local heap = {}
  for _, project in ipairs(projects_to_read(ctx, filters.project)) do
    Heap.push_next(heap, Batches.listing_key(ctx, filters.status or 'all', project), cursor)
  end
  local rows = {}
  for _ = 1, MAX_READ do
    if not heap[1] or #rows == tonumber(count) then
      break
    end
    local entry = Heap.pop(heap)
    cursor = entry.cursor
    local batch = Batches.get_visible(ctx, entry.id)
    if batch and (filters.name or batch.name) == batch.name then
      rows[#rows + 1] = { cursor, BatchViews.row(ctx, batch) }
    end
    Heap.push_next(heap, entry.key, cursor)
  end
  return { ctx.now_text, heap[1] and cursor or '', rows }
end)
