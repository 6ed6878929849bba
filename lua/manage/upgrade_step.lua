-- One step of `shampoo upgrade`, which converts a profile from schema 8 to 9. It also runs on a paused profile.
--
-- The stored schema goes from 8 to 809 in `begin`, and to 9 in `finish`. Both versions reject 809, so nothing else
-- writes in between. No job or lane changes its state, so no event is recorded.
-- Flags:     allow-oom
-- Arguments: the stage: begin, keys, failed or finish; the cursor from the stage's last step, or 0
-- Reply:     effect (such as 'written'); the next cursor, or 0 at the end; how many entries were checked; how many were
--            changed. `begin` and `finish` report 1 for both counts. Once the schema is 9, every stage reports 0
-- Errors:    UNAUTHENTICATED, SCHEMA
-- Cost:      O(log N) for each of about 500 entries
-- Retry:     runs again, which is harmless
local Auth = require('lib.auth')
local Context = require('lib.context')
local Finished = require('engine.store.finished')
local Holders = require('engine.scheduling.holders')
local Limits = require('limits')
local reject = require('lib.codec').reject

local call = redis.call
local PAGE_SIZE = 500
-- The key families to delete. Schema 9 still has `turn` keys, but as hashes instead of strings. Deleting an old one is
-- harmless: it only ends a slot reservation early.
local OBSOLETE_FAMILIES = { ring = true, ring_cursors = true, turn = true, holder = true }
local Stages = {}

-- Sets the schema number to `Limits.upgrading_schema`, which stops the previous version from writing. Then moves the
-- pauses of worker processes (at most 100) from the hash `drained` to the profile's hash, where they can expire (see
-- holders.lua).
function Stages.begin(ctx)
  local drained = ctx.prefix .. 'drained'
  local fields = call('HKEYS', drained)
  call('HSET', ctx.profile_key, 'schema', Limits.upgrading_schema)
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

-- Scans one page of the profile's keys. Deletes the obsolete ones, and clears the deadlines of jobs that have started.
function Stages.keys(ctx, cursor)
  local page = call('SCAN', cursor, 'MATCH', ctx.prefix .. '*', 'COUNT', PAGE_SIZE)
  local names = page[2]
  local changed = 0
  for _, key in ipairs(names) do
    local family = key:match('^([%a_]+):', #ctx.prefix + 1)
    if OBSOLETE_FAMILIES[family] then
      changed = changed + call('UNLINK', key)
    elseif family == 'job' then
      changed = changed + lift_deadline(key)
    end
  end
  return page[1], #names, changed
end

-- Moves the failed jobs that never ran to their own index. A damaged job stays where it is, for `shampoo doctor`.
function Stages.failed(ctx, cursor)
  local failed = Finished.key(ctx, 'failed')
  local page = call('ZSCAN', failed, cursor, 'COUNT', PAGE_SIZE)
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

function Stages.finish(ctx)
  call('HSET', ctx.profile_key, 'schema', Limits.schema)
  return '0', 1, 1
end

return function(keys, args)
  local stage, cursor = unpack(args, Context.FIRST_ARGUMENT)
  local ctx, mismatch = Context.open(keys, args)
  if not Auth.operator(ctx, 'operators') then
    return reject('UNAUTHENTICATED')
  end
  -- Do nothing if the schema is already current: another `shampoo upgrade` may have finished first. Going on could
  -- delete `turn` keys that new workers are using.
  if not mismatch then
    return { 'unchanged', '0', 0, 0 }
  end
  local schema = tonumber(call('HGET', ctx.profile_key, 'schema'))
  local is_start = stage == 'begin' and schema == Limits.previous_schema
  if not is_start and schema ~= Limits.upgrading_schema then
    return reject(mismatch)
  end
  local next_cursor, checked, changed = Stages[stage](ctx, cursor)
  local effect = changed > 0 and 'written' or 'unchanged'
  return { effect, next_cursor, checked, changed }
end
