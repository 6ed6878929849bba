#!lua flags=allow-oom
-- Trim the oldest events, once what they tell of each entity is carried in the checkpoint.
-- Request: the number up to which events are trimmed already, the number of the oldest event that stands, the number
--          up to which they are trimmed then and the head there, the bytes of those between; then of each entity
--          that they tell of: `<family>:<entity_id>`, the number of its newest among them, what history has told by
--          then, 'ended' when it may be gone because it was pruned; at most 200
-- Reply:   1, or 0 when the first or the second number is another by now, or the third is in the midst of a run
-- Refuses: REQUEST_ID_REUSED
-- Touches: maintenance, replay, profile, history, job, carried, checkpoint
-- Cost:    O(B log N): B events, N entities with trimmed events
-- Again:   under the same request id 1; else 0, for the first number is another by then
-- Pieces:  clock, call, profile, unpaused, replay
local from, first, to, head, bytes = ARGV[7], ARGV[8], ARGV[9], ARGV[10], tonumber(ARGV[11])

-- check
redis.call('EXISTS', key_maintenance()) -- an access list that keeps it from a Redis user stops the move here
local answer, reused = recall()
if reused then return reused end
if answer then return 1 end
local checkpoint = redis.call('HGET', key_profile(), 'checkpoint') or '0'
local oldest = redis.call('XRANGE', key_history(), '-', '+', 'COUNT', 1)[1]
local following = redis.call('XRANGE', key_history(), whole(tonumber(to) + 1) .. '-0', '+', 'COUNT', 1)[1]
if checkpoint ~= from or not oldest or oldest[1] ~= first .. '-0' then return 0 end
-- The newest event stays: should the counter be lost, it goes on from there. And a run goes as a whole, for the head in
-- the midst of it leads nowhere.
if tonumber(to) < tonumber(first) or not following or following[2][30] == '' then return 0 end

local function is_gone(member, ended)
  return ended == 'ended' and member:sub(1, 4) == 'job:' and redis.call('EXISTS', key_job(member:sub(5))) == 0
end

-- write
for n = 12, #ARGV, 4 do
  local member = ARGV[n]
  if is_gone(member, ARGV[n + 3]) then
    redis.call('ZREM', key_carried(), member)
    redis.call('HDEL', key_checkpoint(), member)
  else
    redis.call('ZADD', key_carried(), ARGV[n + 1], member)
    redis.call('HSET', key_checkpoint(), member, ARGV[n + 2])
  end
end
redis.call('XTRIM', key_history(), 'MINID', '=', whole(tonumber(to) + 1) .. '-0')
redis.call('HSET', key_profile(), 'checkpoint', to, 'checkpoint_link', head,
  'history_bytes', whole(math.max(0, (tonumber(profile.history_bytes) or 0) - bytes)))
remember('1')
return 1
