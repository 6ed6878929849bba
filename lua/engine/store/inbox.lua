-- Lists the delayed jobs that wait for a message, by the time since which they wait, in these sorted sets:
--
--   inbox:<project>:<kind>:          all such jobs of its queue
--   inbox:<project>:<kind>:<name>    those that wait for the message of this name
--   inbox:*::, inbox:*::<name>       the same for all queues, so that a listing need not visit each
--
-- A job that waits for several messages is listed under each name, with the time of the earliest wait.
--
-- A job has the field `waiting_since` exactly while it is listed. It stays in the index `delayed` too, and leaves both
-- together (see index.lua).
local Codec = require('lib.codec')
local Limits = require('limits')
local Queues = require('engine.store.queues')
local Values = require('engine.store.values')

local call = redis.call
local MAX_DUE_CHECKED = 100
local Inbox = { ALL_QUEUES = { project = '*', kind = '' } }

-- Returns the key that lists a queue's jobs which wait for the message `name`, or with '' for any message.
function Inbox.key(ctx, queue, name)
  return ctx.prefix .. 'inbox:' .. Codec.escape(queue.project) .. ':' .. Codec.escape(queue.kind) .. ':' .. name
end

-- Returns the names of the messages that the job's latest claim has asked for in vain, in that order.
function Inbox.names(job)
  local fence, lines = (job.waiting_for or ''):match('^(%d+) (.+)')
  local names = {}
  for name in (fence == job.fence and lines or ''):gmatch('[^\n]+') do
    names[#names + 1] = name
  end
  return names
end

local function set_names(job, names)
  job.waiting_for = names[1] and job.fence .. ' ' .. table.concat(names, '\n') or false
  if job.waiting_for then
    call('HSET', job.key, 'waiting_for', job.waiting_for)
  else
    call('HDEL', job.key, 'waiting_for')
  end
end

local function find(names, name)
  for n = 1, #names do
    if names[n] == name then
      return n
    end
  end
end

-- Adds to `Inbox.names`. Returns whether that is a change. Their number is limited, because one call of timers.lua
-- removes many jobs from the sets of all their names. The others follow in later runs, as the first are answered.
function Inbox.add_name(job, name)
  local names = Inbox.names(job)
  if find(names, name) or #names >= Limits.inbox_names then
    return false
  end
  names[#names + 1] = name
  set_names(job, names)
  return true
end

function Inbox.remove_name(job, name)
  local names = Inbox.names(job)
  local position = find(names, name)
  if position then
    table.remove(names, position)
    set_names(job, names)
  end
end

-- Returns the keys that list a job which has `waiting_since`.
function Inbox.keys(ctx, job)
  local keys = {}
  for _, name in ipairs({ '', unpack(Inbox.names(job)) }) do
    table.insert(keys, Inbox.key(ctx, job, name))
    table.insert(keys, Inbox.key(ctx, Inbox.ALL_QUEUES, name))
  end
  return keys
end

-- Returns the time at which a job first waited for a message, unless that has arrived or timed out.
function Inbox.lacks_since(ctx, job, name)
  local since = Values.get(ctx, job, 'wait:' .. name)
  return since ~= Values.TIMED_OUT and not Values.get(ctx, job, 'message:' .. name) and since
end

-- Returns the first of `Inbox.names` that a job still lacks, and the earliest time at which it waited for one of those.
function Inbox.awaited(ctx, job)
  local first, earliest
  for _, name in ipairs(Inbox.names(job)) do
    local since = Inbox.lacks_since(ctx, job, name)
    first = first or since and name
    if since and (not earliest or tonumber(since) < tonumber(earliest)) then
      earliest = since
    end
  end
  return first, earliest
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
