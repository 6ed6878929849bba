-- Finds jobs or lanes by ID prefix, among those that the caller may see. Each call scans one page of an index, newest
-- first: either the index of all jobs, or the index of the lanes in one state.
-- Flags:     no-writes
-- Arguments: a lane state, or '' for jobs; prefix; cursor (an event number, or '')
-- Reply:     next cursor ('' at the end), IDs
-- Cost:      O(log N + MAX_READ); reads at most MAX_MATCHES records
local Lanes = require('lib.lanes')
local Script = require('entry.script')
local Views = require('engine.views.views')

local MAX_READ = 2500
local MAX_MATCHES = 20

return Script.query(function(ctx, lane_state, prefix, cursor)
  local key = ctx.prefix .. 'jobs'
  local read = Views.job
  if lane_state ~= '' then
    key = Lanes.index_key(ctx, lane_state, 'all', '')
    read = Lanes.read_visible
  end
  local from = cursor == '' and '+inf' or '(' .. cursor
  local found = {}
  local matches = 0
  for n, id in ipairs(redis.call('ZRANGE', key, from, '-inf', 'BYSCORE', 'REV', 'LIMIT', 0, MAX_READ)) do
    if id:sub(1, #prefix) == prefix then
      matches = matches + 1
      if read(ctx, id) then
        found[#found + 1] = id
      end
    end
    if n == MAX_READ or matches == MAX_MATCHES then
      return { redis.call('ZSCORE', key, id), found }
    end
  end
  return { '', found }
end)
