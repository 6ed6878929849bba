-- One step of `shampoo upgrade`, which converts a profile from schema 8, 9, 10 or 11. It also runs on a paused profile.
--
-- The stored schema is 809 during the stages that convert schema 8, and likewise 910, 1011 and 1112 during the later
-- ones. Every version rejects these numbers, so nothing else writes in between. No job or lane changes its state, so no
-- event is recorded. shampoo_queue/admin/upgrade.py has the order of the stages.
-- Flags:     allow-oom
-- Arguments: the stage; the cursor from the stage's last step, or 0
-- Reply:     effect (such as 'written'); the next cursor, or 0 at the end; how many entries were checked; how many were
--            changed. A stage that the profile is past reports 0
-- Errors:    UNAUTHENTICATED, SCHEMA
-- Cost:      O(log N) for each of about 500 entries, plus the names of a waiting job's values
-- Retry:     runs again, which is harmless
local Auth = require('lib.auth')
local Context = require('lib.context')
local From10 = require('engine.upgrade.from_10')
local From11 = require('engine.upgrade.from_11')
local From8 = require('engine.upgrade.from_8')
local From9 = require('engine.upgrade.from_9')
local From9Batches = require('engine.upgrade.from_9_batches')
local Limits = require('limits')
local reject = require('lib.codec').reject

local call = redis.call
-- The order in which a profile stores the schema numbers.
local RANKS = { [8] = 1, [809] = 2, [9] = 3, [910] = 4, [10] = 5, [1011] = 6, [11] = 7, [1112] = 8 }

local function finish(ctx)
  call('HSET', ctx.profile_key, 'schema', Limits.schema)
  return '0', 1, 1
end

-- Each stage runs only while the profile stores its `schema`.
local STAGES = {
  begin_9 = { schema = 8, run = From8.begin },
  keys_of_8 = { schema = 809, run = From8.convert_keys },
  never_ran = { schema = 809, run = From8.separate_never_ran },
  finish_9 = { schema = 809, run = From9.begin },
  begin_10 = { schema = 9, run = From9.begin },
  keys_of_9 = { schema = 910, run = From9.convert_keys },
  held_queues = { schema = 910, run = From9.move_held_queues },
  batches = { schema = 910, run = From9Batches.convert },
  finish_10 = { schema = 910, run = From10.begin },
  begin_11 = { schema = 10, run = From10.begin },
  keys_of_10 = { schema = 1011, run = From10.convert_keys },
  finish_11 = { schema = 1011, run = From11.begin },
  begin_12 = { schema = 11, run = From11.begin },
  keys_of_11 = { schema = 1112, run = From11.convert_keys },
  batches_of_11 = { schema = 1112, run = From11.convert_batches },
  finish = { schema = 1112, run = finish },
}

return function(keys, args)
  local name, cursor = unpack(args, Context.FIRST_ARGUMENT)
  local ctx, mismatch = Context.open(keys, args)
  if not Auth.operator(ctx, 'operators') then
    return reject('UNAUTHENTICATED')
  end
  local stage = STAGES[name]
  local rank = not mismatch and math.huge or RANKS[tonumber(call('HGET', ctx.profile_key, 'schema'))]
  if not rank or rank < RANKS[stage.schema] then
    return reject(mismatch)
  end
  -- The profile is past a stage if it began with a later schema, or if another `shampoo upgrade` was faster. Going on
  -- could delete `turn` keys that new workers are using.
  if rank > RANKS[stage.schema] then
    return { 'unchanged', '0', 0, 0 }
  end
  -- This changes nothing, but the operator's ACL of an older version denies it, and so fails before the first write.
  call('RENAME', ctx.profile_key, ctx.profile_key)
  local next_cursor, checked, changed = stage.run(ctx, cursor)
  return { changed > 0 and 'written' or 'unchanged', next_cursor, checked, changed }
end
