-- Reads job counts and durations by minute or by hour, for one page of the caller's projects. A caller with the
-- wildcard grant gets a single page, with the totals of all projects.
-- Flags:     no-writes
-- Arguments: 'minute' or 'hour'; cursor ('' at first)
-- Reply:     time, next cursor ('' at the end), the rows of throughput.lua
-- Cost:      O(grants log grants), and two small hashes for each of at most PAGE_SIZE projects
local Auth = require('lib.auth')
local Codec = require('lib.codec')
local Metrics = require('engine.store.metrics')
local Pages = require('lib.pages')
local Script = require('entry.script')
local Throughput = require('engine.store.throughput')

local PAGE_SIZE = 25

-- Returns a page of the granted projects, and the next cursor, which is the number of projects to skip.
local function page_of_grants(projects, cursor)
  local skip = tonumber(cursor) or 0
  table.sort(projects)
  local last = math.min(#projects, skip + PAGE_SIZE)
  return { unpack(projects, skip + 1, last) }, last < #projects and Codec.int(last) or ''
end

-- Like `page_of_grants`, for a caller with too many grants to list. It has only the projects that have jobs.
local function page_of_queues(ctx, cursor)
  local names, next_cursor = Pages.read(ctx, 'queues', cursor, PAGE_SIZE)
  local projects = {}
  for _, name in ipairs(names) do
    local project = Codec.split(name)
    projects[#projects + 1] = project ~= projects[#projects] and project or nil
  end
  -- Continue after all queues of the last project. ';' follows ':' in ASCII.
  return projects, next_cursor ~= '' and Codec.escape(projects[#projects]) .. ';' or ''
end

return Script.query(function(ctx, period, cursor)
  local recent = Metrics.read_recent(ctx)
  if ctx.has_wildcard and cursor == '' then
    return { ctx.now_text, '', Throughput.read(ctx, nil, period, recent) }
  end
  local page
  if Auth.projects(ctx) then
    page, cursor = page_of_grants(Auth.projects(ctx), cursor)
  else
    page, cursor = page_of_queues(ctx, cursor)
  end
  return { ctx.now_text, cursor, Throughput.read(ctx, page, period, recent) }
end)
