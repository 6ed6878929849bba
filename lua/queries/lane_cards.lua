-- Returns the details that the lane board needs in addition to the fields of lane_list, for up to MAX_LANES lanes.
-- Flags:     no-writes
-- Arguments: how many bytes of a note and of a log to return, lane IDs
-- Reply:     one list per lane, which is empty if the lane is missing or hidden. Otherwise it has five items:
--              1. the lane's FIELDS
--              2. the FIELDS of the lane that it depends on, if that lane is visible
--              3. the number of notes
--              4. the first bytes of the last note as stored, or ''
--              5. a running job among its newest MAX_JOBS, if any: ID, kind, the last bytes of this attempt's log,
--                 and '1' if its worker has gone silent, or else ''
--            Items 4 and 5 are empty if the lane has ended. Items 3 to 5 are 0 or empty outside the caller's grants.
-- Cost:      O(lanes * (log N + MAX_JOBS + MAX_ENTRIES)), and one bounded read of heartbeats (see fleet.lua)
local Auth = require('lib.auth')
local Fleet = require('engine.views.fleet')
local Lanes = require('lib.lanes')
local Logs = require('engine.store.logs')
local Notes = require('lib.notes')
local Script = require('entry.script')
local Views = require('engine.views.views')

local call = redis.call
local FIELDS = { 'depends_on', 'repo', 'branch', 'task_id', 'project', 'state', 'merge_state' }
local MAX_LANES = 25
local MAX_JOBS = 10
local MAX_ENTRIES = 4

local function read_output(ctx, job, bytes)
  local output = ''
  local next_entry = Logs.entries(Logs.key(ctx, job.id), nil, true)
  for _ = 1, MAX_ENTRIES do
    local entry = #output < bytes and next_entry()
    if not entry or entry.id:match('^%d+') ~= job.fence then
      break
    end
    output = entry.text:sub(-bytes) .. output
  end
  return output:sub(-bytes)
end

local function find_running(ctx, lane_id, bytes)
  for _, job_id in ipairs(call('ZRANGE', ctx.prefix .. 'jobs_of:' .. lane_id, 0, MAX_JOBS - 1, 'REV')) do
    local job = redis.pcall('HGET', ctx.prefix .. 'job:' .. job_id, 'state') == 'claimed' and Views.job(ctx, job_id)
    if job and job.status == 'claimed' then
      local is_silent = not Fleet.is_spent(ctx) and Fleet.is_silent(ctx, job.owner, job.holder)
      return { job_id, job.kind, read_output(ctx, job, bytes), is_silent and '1' or '' }
    end
  end
  return {}
end

local function read_card(ctx, lane_id, bytes)
  local lane = Lanes.read_visible(ctx, lane_id)
  if not lane then
    return {}
  end
  local fields = Lanes.read_fields(ctx, lane_id, FIELDS)
  local dependency = fields[1] ~= '' and Lanes.read_visible(ctx, fields[1])
  local dependency_fields = dependency and Lanes.read_fields(ctx, dependency.id, FIELDS) or {}
  -- A conductor sees every lane, but notes and jobs only within its grants.
  if not Auth.covers(ctx, lane.project) then
    return { fields, dependency_fields, 0, '', {} }
  end
  local count = Notes.count(ctx, lane_id)
  if Notes.has_ended(lane) then
    return { fields, dependency_fields, count, '', {} }
  end
  local note = count > 0 and Notes.page(ctx, lane_id, count - 1)[1] or ''
  return { fields, dependency_fields, count, note:sub(1, bytes), find_running(ctx, lane_id, bytes) }
end

return Script.query(function(ctx, bytes, ...)
  local lane_ids = { ... }
  local cards = {}
  for n = 1, math.min(#lane_ids, MAX_LANES) do
    cards[n] = read_card(ctx, lane_ids[n], tonumber(bytes))
  end
  return cards
end)
