-- Reads job counts and durations by minute or by hour, for one page of the caller's projects. A caller with the
-- wildcard grant gets a single page, with the totals of all projects.
-- Flags:     no-writes
-- Arguments: 'minute' or 'hour'; how many projects to skip
-- Reply:     time, how many projects to skip for the next page (0 at the end), the rows of throughput.lua
-- Cost:      O(grants log grants), and two small hashes for each of at most PAGE_SIZE projects
local Auth = require('lib.auth')
local Metrics = require('engine.store.metrics')
local Script = require('entry.script')
local Throughput = require('engine.store.throughput')

local PAGE_SIZE = 25

return Script.query(function(ctx, period, skip)
  skip = tonumber(skip)
  local recent = Metrics.read_recent(ctx)
  if ctx.has_wildcard and skip == 0 then
    return { ctx.now_text, 0, Throughput.read(ctx, nil, period, recent) }
  end
  local projects = Auth.projects(ctx)
  table.sort(projects)
  local last = math.min(#projects, skip + PAGE_SIZE)
  local page = { unpack(projects, skip + 1, last) }
  return { ctx.now_text, last < #projects and last or 0, Throughput.read(ctx, page, period, recent) }
end)
