-- Lists a page of principals, quorums, tasks or tokens, oldest first. A caller without the wildcard grant sees only
-- its own principal record. Operators see every record.
-- Flags:     no-writes
-- Arguments: family ('principal', 'quorum', 'task' or 'token'), the cursor to start after, limit; optionally 'brief'
-- Reply:     per record: cursor, ID, the fields and values of its hash. A token also has the field `status`. With
--            'brief', a principal with too many grants to list has none but '*', and `unlisted` counts the others
-- Cost:      O(log N + fields returned)
local Auth = require('lib.auth')
local Limits = require('limits')
local Registry = require('lib.registry')
local Script = require('entry.script')
local int = require('lib.codec').int

local call = redis.call
local BRIEF_FIELDS = { 'state', 'conductor', 'drained', 'created_at', 'grant:*' }

-- Returns the fields of a principal in brief, or nil if it has few enough grants to list them.
local function read_brief(key)
  local count = Registry.count_members({ key = key })
  if count <= Limits.listed_projects then
    return nil
  end
  local fields = { 'unlisted', int(count - call('HEXISTS', key, 'grant:*')) }
  for n, value in ipairs(call('HMGET', key, unpack(BRIEF_FIELDS))) do
    if value then
      table.insert(fields, BRIEF_FIELDS[n])
      table.insert(fields, value)
    end
  end
  return fields
end

return Script.query(function(ctx, family, after, limit, brief)
  local function read_row(cursor, id)
    local key = ctx.prefix .. family .. ':' .. id
    local fields = brief == 'brief' and read_brief(key) or call('HGETALL', key)
    if family == 'token' then
      table.insert(fields, 'status')
      table.insert(fields, Auth.token_status(ctx, id))
    end
    return { int(cursor), id, fields }
  end
  if not ctx.has_wildcard then
    return family == 'principal' and { read_row(after, ctx.actor) } or {}
  end
  local index = ctx.prefix .. family .. 's'
  local rows = {}
  local page = call('ZRANGE', index, '(' .. after, '+inf', 'BYSCORE', 'LIMIT', '0', limit, 'WITHSCORES')
  for n = 1, #page, 2 do
    rows[#rows + 1] = read_row(page[n + 1], page[n])
  end
  return rows
end)
