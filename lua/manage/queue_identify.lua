-- Returns the ID that tells this profile from one of the same name on another server. The first call chooses it.
-- Flags:     none
-- Arguments: a random ID, for a profile that has none yet
-- Reply:     effect; the profile's ID
-- Cost:      O(1)
-- Retry:     harmless, because the ID never changes
local Script = require('entry.script')

local call = redis.call
local ID_BYTES = 36

return Script.tool(function(ctx, new_id)
  if #(new_id or '') ~= ID_BYTES then
    return nil, 'INVALID_ARGUMENT id'
  end
  local queue_id = call('HGET', ctx.profile_key, 'queue_id')
  if queue_id then
    return { 'unchanged', queue_id }
  end
  call('HSET', ctx.profile_key, 'queue_id', new_id)
  return { 'written', new_id }
end, { while_paused = true })
