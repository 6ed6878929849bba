-- The stages (see stages.lua) that convert schema 11, of version 4.0.0, to schema 12.
local Inbox = require('engine.store.inbox')
local Records = require('engine.store.records')
local Stages = require('engine.upgrade.stages')
local Values = require('engine.store.values')

local From11 = {}

-- Stops the old version from writing.
function From11.begin(ctx)
  redis.call('HSET', ctx.profile_key, 'schema', 1112)
  return '0', 1, 1
end

-- Schema 11 lists a job under one message only, but has stored the start of each wait. Lists the job under the other
-- messages that it lacks. Returns 1 if that is a change.
local function complete_inbox(ctx, job)
  local fields = Records.checked(redis.pcall('HKEYS', Values.key(ctx, job.id)))
  table.sort(fields)
  local has_changed = false
  for _, field in ipairs(fields) do
    local name = field:match('^wait:(.+)')
    if name and Inbox.lacks_since(ctx, job, name) and Inbox.add_name(job, name) then
      has_changed = true
    end
  end
  return has_changed and Inbox.add(ctx, job) and 1 or 0
end

From11.convert_keys = Stages.for_each_key(function(ctx, key, family)
  local job = family == 'job' and Records.read(ctx, key:sub(#ctx.prefix + #'job:' + 1))
  return job and job.waiting_since and complete_inbox(ctx, job) or 0
end)

return From11
