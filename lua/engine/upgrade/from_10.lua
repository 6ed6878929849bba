-- The stages (see stages.lua) that convert schema 10, of version 3.0.0, to schema 11.
local From10 = {}

-- Stops the old version from writing.
function From10.begin(ctx)
  redis.call('HSET', ctx.profile_key, 'schema', 1011)
  return '0', 1, 1
end

return From10
