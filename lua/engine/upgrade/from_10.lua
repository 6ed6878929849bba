-- The stages (see stages.lua) that convert schema 10, of version 3.0.0, to schema 11.
local Inbox = require('engine.store.inbox')
local Records = require('engine.store.records')
local Stages = require('engine.upgrade.stages')
local Stopping = require('engine.store.stopping')

local From10 = {}

-- Stops the old version from writing.
function From10.begin(ctx)
  redis.call('HSET', ctx.profile_key, 'schema', 1011)
  return '0', 1, 1
end

-- Adds a job that waits for a message to the inbox. Returns 1 if that is a change.
local function add_to_inbox(ctx, job)
  if job.state ~= 'queued' or not job.due_at or job.blocked_by or job.waiting_since or not job.waiting_for then
    return 0
  end
  -- A job has these delays for other reasons, even if its last run asked for a message.
  if redis.call('HEXISTS', job.key, 'retrying') == 1 or Stopping.ends_at(ctx, job.id) then
    return 0
  end
  return Inbox.add(ctx, job) and 1 or 0
end

From10.convert_keys = Stages.for_each_key(function(ctx, key, family)
  local job = family == 'job' and Records.read(ctx, key:sub(#ctx.prefix + #'job:' + 1))
  return job and add_to_inbox(ctx, job) or 0
end)

return From10
