-- Returns the caller's own grants.
-- Flags:     no-writes
-- Arguments: none for all grants; or else the projects to check if there are too many to list (see `Auth.projects`)
-- Reply:     1 if the list is complete, or else 0; project names, including '*' for the wildcard grant
-- Cost:      O(grants) without arguments, and otherwise O(Limits.listed_projects)
local Auth = require('lib.auth')
local Script = require('entry.script')

return Script.query(function(ctx, ...)
  local projects = ctx.operator and { '*' } or (... and Auth.projects or Auth.all_projects)(ctx)
  if projects then
    return { 1, projects }
  end
  local granted = {}
  for _, project in ipairs({ ... }) do
    granted[#granted + 1] = Auth.granted(ctx, project) and project or nil
  end
  return { 0, granted }
end)
