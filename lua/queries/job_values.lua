-- Returns a job's steps, values and messages (see values.lua) in the order in which they were stored, for people.
-- Flags:     no-writes
-- Arguments: job ID; how many of the last entries; how many bytes of each; a name, or '' for any
-- Reply:     the number of entries; per entry returned: its sort, its name, the start of its text, the size of its text
-- Errors:    JOB_NOT_FOUND
-- Cost:      O(size of the job's values), which is at most Limits.values_bytes
local Records = require('engine.store.records')
local Script = require('entry.script')
local Values = require('engine.store.values')

-- Entries share a number only if a value was replaced without an event. That was before the new entry of that number.
local RANKS = { value = 1, step = 2, message = 3 }

local function is_earlier(a, b)
  if a.number ~= b.number then
    return a.number < b.number
  end
  if a.sort ~= b.sort then
    return RANKS[a.sort] < RANKS[b.sort]
  end
  return a.name < b.name
end

local function read_entries(ctx, job, only)
  local stored = Values.has_any(job) and Values.read(ctx, job.id) or {}
  local entries = {}
  for n = 1, #stored, 2 do
    local sort, name = stored[n]:match('^(%l+):(.*)')
    local number = stored[n + 1]:match('^(%d+) ')
    if RANKS[sort] and number and (only == '' or name == only) then
      local entry = { sort = sort, name = name, number = tonumber(number), text = stored[n + 1], offset = #number + 1 }
      table.insert(entries, entry)
    end
  end
  table.sort(entries, is_earlier)
  return entries
end

return Script.query(function(ctx, job_id, count, bytes, name)
  local job = Records.read_visible(ctx, job_id)
  if not job then
    return nil, 'JOB_NOT_FOUND'
  end
  local entries = read_entries(ctx, job, name)
  local rows = {}
  for n = math.max(1, #entries - count + 1), #entries do
    local entry = entries[n]
    local start = entry.text:sub(entry.offset + 1, entry.offset + bytes)
    table.insert(rows, { entry.sort, entry.name, start, #entry.text - entry.offset })
  end
  return { #entries, rows }
end)
