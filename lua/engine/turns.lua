-- Turns at the slots that workers compete for: those of a concurrency limit, a rate limit or a group.
--
-- A free slot is kept for the queue that is next in line, so that whoever just released it has no advantage. The queue
-- needs a live worker. If that worker is busy, it has HOLD_MS to take the slot, and then others may go first.
-- The busy workers behind it then get no new turn for a while, or the slot would stay unused for each of them in a row.
-- A queue that missed its turn gets another later, with twice the time, so that longer jobs do not starve it.
--
--   turn:<name>   `<the queue's place in line> <time since which a slot is kept for it> <for how many ms>`
local Codec = require('lib.codec')
local Controls = require('engine.controls')
local Queues = require('engine.queues')
local Rechecks = require('engine.rechecks')
local Subscriptions = require('engine.subscriptions')
local call = redis.call
local HOLD_MS, MAX_HOLD_MS, RECHECK_MS = 5000, 20000, 1000
local MISSED_MS = 10000 -- for how long after a missed turn; longer than a poll, which may be the next to look
local NEXT_CHANCE_MS = 60000 -- after which a queue that missed its turn gets another
local Turns = { MAX_RIVALS = 100 }

local function is_held(ctx, line, name, place)
  local key = ctx.prefix .. 'turn:' .. name
  local stored_place, since, last_hold = (call('GET', key) or ''):match('^(%S+) (%d+) (%d+)$')
  local hold_ms = HOLD_MS
  if stored_place == place and ctx.now >= tonumber(since) then
    local overdue_ms = ctx.now - since - last_hold
    if overdue_ms < 0 then return true end
    if overdue_ms < MISSED_MS then line.has_missed_turn = true end
    if overdue_ms < NEXT_CHANCE_MS then return false end
    hold_ms = math.min(2 * last_hold, MAX_HOLD_MS)
  end
  if line.has_missed_turn then return false end
  call('SET', key, place .. ' ' .. ctx.now_text .. ' ' .. hold_ms, 'PX', Codec.TEXT[2 * NEXT_CHANCE_MS])
  return true
end

-- Returns the most slots to keep for a queue that is ahead in line: any number for an idle worker, who is woken to take
-- them, and one for a busy worker. `name` identifies the queue in this line, and `place` changes when it is served.
-- `line` is a table, empty at first, that the queues of one line share while they are looked at in order.
function Turns.slots_to_keep(ctx, line, queue, name, place)
  if Controls.is_drained(ctx, 'project', queue.project) then return 0 end
  if Subscriptions.has_idle_worker(ctx, queue) then
    queue.wakeups = math.max(1, queue.wakeups)
    return math.huge
  end
  if Subscriptions.has_live_worker(ctx, queue) and is_held(ctx, line, name, place) then return 1 end
  return 0
end

-- Makes sure that jobs that wait for their turn are looked at again, in case the kept slot is not taken.
function Turns.recheck_soon(ctx, target, name) Rechecks.add(ctx, target, name, ctx.now + RECHECK_MS) end

-- Returns how many jobs may be claimed from a queue under its kind's limits, leaving a slot for each project ahead.
-- If that is at least `wanted` (default 1), the result may be too low, because every project ahead is counted.
function Turns.allowance(ctx, queue, wanted)
  local capacity = Controls.capacity(ctx, queue.kind)
  if capacity <= 0 or capacity == math.huge then return capacity end
  local rotation = ctx.prefix .. 'rotation:' .. queue.kind
  local ahead = call('ZRANK', rotation, queue.project) or 0
  if ahead == 0 or capacity - ahead >= (wanted or 1) then return capacity - ahead end
  local rivals = call('ZRANGE', rotation, 0, math.min(ahead, Turns.MAX_RIVALS) - 1, 'WITHSCORES')
  local line = {}
  for n = 1, #rivals, 2 do
    local rival = Queues.get(ctx, rivals[n], queue.kind)
    local slots = Turns.slots_to_keep(ctx, line, rival, 'kind ' .. rival.name, rivals[n + 1])
    if slots > 0 then capacity = capacity - 1 end
    if capacity == 0 then
      Turns.recheck_soon(ctx, 'kind', queue.kind)
      break
    end
  end
  return capacity
end

return Turns
