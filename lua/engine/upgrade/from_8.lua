-- The stages (see stages.lua) that convert schema 8, of version 1.0.0, to schema 9.
local Context = require('lib.context')
local Finished = require('engine.store.finished')
local Holders = require('engine.scheduling.holders')
local Stages = require('engine.upgrade.stages')

local call = redis.call
-- The key families of schema 8 to delete. Schema 9 still has `turn` keys, but as hashes instead of strings. Deleting an
-- old one is harmless: it only ends a slot reservation early.
local OBSOLETE_FAMILIES = { ring = true, ring_cursors = true, turn = true, holder = true }
local From8 = {}

-- Stops the old version from writing. Then moves the pauses of worker processes (at most 100) from the hash `drained`
-- to the profile's hash, where they can expire (see holders.lua).
function From8.begin(ctx)
  local drained = ctx.prefix .. 'drained'
  local fields = call('HKEYS', drained)
  call('HSET', ctx.profile_key, 'schema', 809)
  for _, field in ipairs(fields) do
    local holder = field:match('^holder:(.*)')
    if holder then
      Holders.set(ctx, holder, true)
      call('HDEL', drained, field)
    end
  end
  if call('EXISTS', drained) == 0 then
    Context.set_control(ctx, 'drained', false)
  end
  return '0', 1, 1
end

-- Clears the deadline of a job that has already had an attempt, and returns 1 if it did so. In schema 8, a deadline
-- applied only to the first attempt. In schema 9 it applies to retries too, and could fail this job.
local function lift_deadline(key)
  local start_by, attempts = unpack(redis.pcall('HMGET', key, 'start_by', 'attempts'))
  if not start_by or start_by == '' or attempts == '0' then
    return 0
  end
  call('HSET', key, 'start_by', '')
  return 1
end

-- Deletes the obsolete keys, and clears the deadlines of jobs that have started.
From8.convert_keys = Stages.for_each_key(function(_, key, family)
  if OBSOLETE_FAMILIES[family] then
    return call('UNLINK', key)
  elseif family == 'job' then
    return lift_deadline(key)
  end
end)

-- Moves the failed jobs that never ran to their own index. A damaged job stays where it is, for `shampoo doctor`.
function From8.separate_never_ran(ctx, cursor)
  local failed = Finished.key(ctx, 'failed')
  local page = call('ZSCAN', failed, cursor, 'COUNT', Stages.PAGE_SIZE)
  local entries = page[2]
  local moved = 0
  for n = 1, #entries, 2 do
    local job_id = entries[n]
    local last_event = entries[n + 1]
    local job = { key = ctx.prefix .. 'job:' .. job_id }
    local state = redis.pcall('HGET', job.key, 'state')
    if state == 'failed' and Finished.index_for(job, state) == 'never_ran' then
      call('ZADD', Finished.key(ctx, 'never_ran'), last_event, job_id)
      moved = moved + call('ZREM', failed, job_id)
    end
  end
  return page[1], #entries / 2, moved
end

return From8
