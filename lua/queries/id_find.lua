-- Finds jobs, batches or lanes by ID prefix, within the caller's grants. Each call scans one page of an index, newest
-- first: that of all jobs, of all batches, or of the lanes in one state.
-- Flags:     no-writes
-- Arguments: 'jobs', 'batches' or a lane state; prefix; cursor (a score, or '')
-- Reply:     next cursor ('' at the end), IDs
-- Cost:      O(log N + MAX_READ); reads at most MAX_MATCHES records
local Auth = require('lib.auth')
local Batches = require('engine.store.batches')
local Lanes = require('lib.lanes')
local Script = require('entry.script')
local Views = require('engine.views.views')

local MAX_READ = 2500
local MAX_MATCHES = 20

local function read_lane(ctx, lane_id)
  local lane = Lanes.read_visible(ctx, lane_id)
  return lane and Auth.covers(ctx, lane.project)
end

return Script.query(function(ctx, index, prefix, cursor)
  local key = ctx.prefix .. 'jobs'
  local read = Views.job
  if index == 'batches' then
    key = Batches.listing_key(ctx, 'all', '*')
    read = Batches.get_visible
  elseif index ~= 'jobs' then
    key = Lanes.index_key(ctx, index, 'all', '')
    read = read_lane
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
