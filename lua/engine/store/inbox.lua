-- Lists the delayed jobs that wait for a message, by the time since which they wait. Each is in four sorted sets:
--
--   inbox:<project>:<kind>:          all such jobs of its queue
--   inbox:<project>:<kind>:<name>    those that wait for the message of this name
--   inbox:*::, inbox:*::<name>       the same for all queues, so that a listing need not visit each
--
-- A job has the field `waiting_since` exactly while it is listed. It stays in the index `delayed` too, and leaves both
-- together (see index.lua).
local Codec = require('lib.codec')
local Queues = require('engine.store.queues')
local Values = require('engine.store.values')

local call = redis.call
local MAX_DUE_CHECKED = 100
local Inbox = { ALL_QUEUES = { project = '*', kind = '' } }

-- Returns the key that lists a queue's jobs which wait for the message `name`, or with '' for any message.
function Inbox.key(ctx, queue, name)
  return ctx.prefix .. 'inbox:' .. Codec.escape(queue.project) .. ':' .. Codec.escape(queue.kind) .. ':' .. name
end

-- Returns the name of the message that the job's latest claim asked for in vain, if there is one.
function Inbox.name(job)
  local fence, name = (job.waiting_for or ''):match('^(%d+) (.+)')
  return fence == job.fence and name or nil
end

-- Returns the keys that list a job which has `waiting_since`.
function Inbox.keys(ctx, job)
  local keys = {}
  for _, name in ipairs({ '', Inbox.name(job) }) do
    table.insert(keys, Inbox.key(ctx, job, name))
    table.insert(keys, Inbox.key(ctx, Inbox.ALL_QUEUES, name))
  end
  return keys
end

-- Returns the name of the message that a job still lacks, and the time at which it first waited for it.
function Inbox.awaited(ctx, job)
  local name = Inbox.name(job)
  local since = name and Values.get(ctx, job, 'wait:' .. name)
  if since and since ~= Values.TIMED_OUT and not Values.get(ctx, job, 'message:' .. name) then
    return name, since
  end
end

-- Lists a job that has been deferred with a delay, if it waits for a message. Returns whether it does.
function Inbox.add(ctx, job)
  local name, since = Inbox.awaited(ctx, job)
  if not name then
    return false
  end
  job.waiting_since = since
  call('HSET', job.key, 'waiting_since', since)
  for _, key in ipairs(Inbox.keys(ctx, job)) do
    call('ZADD', key, since, job.id)
  end
  return true
end

function Inbox.remove(ctx, job)
  for _, key in ipairs(Inbox.keys(ctx, job)) do
    call('ZREM', key, job.id)
  end
  call('HDEL', job.key, 'waiting_since')
  job.waiting_since = false
end

-- Returns how many of a queue's jobs wait for a message, and the earliest `waiting_since`, or 0. Of the jobs whose wait
-- has timed out but that timers.lua has not moved yet, up to MAX_DUE_CHECKED are left out.
function Inbox.count(ctx, queue)
  local key = Inbox.key(ctx, queue, '')
  local count = call('ZCARD', key)
  if count == 0 then
    return 0, 0
  end
  local delayed = Queues.key(ctx, 'delayed', queue)
  local has_timed_out = {}
  local timed_out = 0
  for _, job_id in ipairs(call('ZRANGE', delayed, '-inf', ctx.now_text, 'BYSCORE', 'LIMIT', 0, MAX_DUE_CHECKED)) do
    has_timed_out[job_id] = call('ZSCORE', key, job_id)
    timed_out = timed_out + (has_timed_out[job_id] and 1 or 0)
  end
  local oldest = call('ZRANGE', key, 0, timed_out, 'WITHSCORES')
  for n = 1, #oldest, 2 do
    if not has_timed_out[oldest[n]] then
      return count - timed_out, tonumber(oldest[n + 1])
    end
  end
  return 0, 0
end

return Inbox
