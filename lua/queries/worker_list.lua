-- Lists one page of the live workers that the caller may see.
-- Flags:     no-writes
-- Arguments: cursor ('' at first). Never show a cursor to the user: it may name a principal that they may not see
-- Reply:     1 if the caller has the wildcard grant and the list may be cut off at MAX_PRINCIPALS, else 0; per worker:
--            its client ID and its heartbeat (see heartbeats.lua); the next cursor ('' at the end)
-- Cost:      sorts at most MAX_PRINCIPALS client IDs; a page ends once MAX_READ grants and heartbeats have been read
local Auth = require('lib.auth')
local Heartbeats = require('lib.heartbeats')
local Limits = require('limits')
local Script = require('entry.script')

local MAX_PRINCIPALS = 1000
local MAX_READ = 2000

-- Returns whether the caller may see a principal's workers, and the number of grants read. The caller needs access to
-- all of that principal's projects, because a worker's kinds and load reveal something about each of them.
local function is_visible(ctx, client_id)
  if ctx.has_wildcard or client_id == ctx.actor then
    return true, 0
  end
  local projects = Auth.projects({ principal_key = ctx.prefix .. 'principal:' .. client_id })
  if not projects then -- too many to compare
    return false, Limits.listed_projects
  end
  for _, project in ipairs(projects) do
    if not Auth.granted(ctx, project) then
      return false, #projects
    end
  end
  return #projects > 0, #projects
end

return Script.query(function(ctx, cursor)
  local principals = Heartbeats.list_principals(ctx, Heartbeats.TTL_MS, MAX_PRINCIPALS)
  local truncated = ctx.has_wildcard and #principals == MAX_PRINCIPALS and 1 or 0
  local rows = {}
  local read = 0
  -- Page by client ID, because the index's own order changes with every heartbeat.
  table.sort(principals)
  for _, client_id in ipairs(principals) do
    if client_id > cursor then
      local visible, grants = is_visible(ctx, client_id)
      local fields = visible and redis.call('HGETALL', Heartbeats.key(ctx, client_id)) or {}
      for n = 2, #fields, 2 do
        if Heartbeats.is_live(ctx, fields[n]) then
          rows[#rows + 1] = { client_id, fields[n] }
        end
      end
      read = read + grants + #fields / 2
      if read >= MAX_READ then
        return { truncated, rows, client_id }
      end
    end
  end
  return { truncated, rows, '' }
end)
