-- Returns all that decides which entries the caller's queries can see.
-- Flags:     no-writes
-- Arguments: none
-- Reply:     time; the principal's latest event, which every change of its grants raises; 1 for a conductor, or else 0;
--            its grants: only '*' if it has that one, and none if there are too many to list
-- Cost:      O(Limits.listed_projects)
local Auth = require('lib.auth')
local Script = require('entry.script')

return Script.query(function(ctx)
  local last_event = redis.call('HGET', ctx.principal_key, 'last_event')
  local projects = ctx.has_wildcard and { '*' } or Auth.projects(ctx) or {}
  return { ctx.now_text, last_event or '', ctx.conductor and 1 or 0, projects }
end)
