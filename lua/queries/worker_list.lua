-- Lists the live workers that the caller may see.
-- Flags:     no-writes
-- Arguments: none
-- Reply:     1 if the list may be incomplete; per worker: its client ID and its heartbeat (see lib.heartbeats)
-- Cost:      O(grants + workers) for each of at most MAX_PRINCIPALS, until there are MAX_ROWS
local Auth = require('lib.auth')
local Heartbeats = require('lib.heartbeats')
local Script = require('lib.script')
local MAX_PRINCIPALS, MAX_ROWS = 1000, 2000

-- A worker's kinds and load describe every project that it serves, so the caller must cover them all.
local function is_visible(ctx, client_id)
  if ctx.star or client_id == ctx.actor then return true end
  local projects = Auth.projects({ principal_key = ctx.prefix .. 'principal:' .. client_id })
  for _, project in ipairs(projects) do
    if not Auth.granted(ctx, project) then return false end
  end
  return #projects > 0
end

return Script.query(function(ctx)
  local rows, principals = {}, redis.call('ZRANGE', ctx.prefix .. 'workers', 0, MAX_PRINCIPALS - 1, 'REV')
  for _, client_id in ipairs(principals) do
    if #rows >= MAX_ROWS then return { 1, rows } end
    local fields = is_visible(ctx, client_id) and redis.call('HGETALL', Heartbeats.key(ctx, client_id)) or {}
    for n = 2, #fields, 2 do
      if Heartbeats.is_live(ctx, fields[n]) then rows[#rows + 1] = { client_id, fields[n] } end
    end
  end
  return { ctx.star and #principals == MAX_PRINCIPALS and 1 or 0, rows }
end)
