-- Changes a setting of the profile, or a quota of one project.
-- Flags:     allow-oom
-- Arguments: the setting's name; its value, or '' to unset it; optionally a project
-- Reply:     effect (such as 'written')
-- Cost:      O(1)
-- Retry:     returns the first result if that call replied 'written'; otherwise runs again
local Context = require('lib.context')
local Events = require('lib.events')
local Idempotency = require('lib.idempotency')
local Script = require('entry.script')

local call = redis.call

local QUOTAS = { payload_max = true, max_jobs = true, max_bytes = true }

return Script.operator(function(ctx, name, value, project)
  if ctx.replay then
    return { 'replayed' }
  end
  local key = project and ctx.prefix .. 'project:' .. project or ctx.profile_key
  local previous, prev = unpack(call('HMGET', key, name, 'last_event'))
  if (previous or '') == value then
    return { 'unchanged' }
  end

  local event = Events.record(
    ctx,
    project and 'project.limited' or 'profile.set',
    project or Context.profile_name(ctx),
    { project = project, from = previous, to = value, reason = name, prev = prev }
  )
  call('HSET', key, 'last_event', event)
  if value == '' then
    call('HDEL', key, name)
  else
    call('HSET', key, name, value)
  end
  if QUOTAS[name] then
    Context.set_control(ctx, 'quotas', '1')
  end
  Idempotency.store(ctx, '')
  return { 'written' }
end)
