-- Lists a page of principals, quorums, tasks or tokens, oldest first. A caller without the wildcard grant sees only
-- its own principal record. Operators see every record.
-- Flags:     no-writes
-- Arguments: family ('principal', 'quorum', 'task' or 'token'), the cursor to start after, limit
-- Reply:     per record: cursor, ID, the fields and values of its hash. A token also has the field `status`
-- Cost:      O(log N + fields returned)
local Auth = require('lib.auth')
local Script = require('entry.script')
local int = require('lib.codec').int

local call = redis.call

return Script.query(function(ctx, family, after, limit)
  local function read_row(cursor, id)
    local fields = call('HGETALL', ctx.prefix .. family .. ':' .. id)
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
