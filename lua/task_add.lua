#!lua
-- Register one task, live.
-- Request: task_id
-- Reply:   1 when something changed, else 0
-- Refuses: REQUEST_ID_REUSED, UNKNOWN_TASK
-- Touches: operators, replay, task, tasks, profile, history
-- Cost:    O(1)
-- Again:   under the same request id the first answer; else a live task: 0, no event; a closed one: UNKNOWN_TASK
-- Pieces:  clock, call, operator, profile, unpaused, replay, event
local id = ARGV[7]

-- check
local answer, reused = recall()
if reused then return reused end
if answer then return 1 end
local state = redis.call('HGET', key_task(id), 'state')
if state == 'live' then return 0 end
if state then return refuse('UNKNOWN_TASK') end

-- write
local event = record(next_event(), 'task.added', id, { to = 'live' })
redis.call('HSET', key_task(id), 'state', 'live', 'created_at', whole(now), 'last_event', event)
redis.call('ZADD', key_tasks(), event, id)
remember('1')
return 1
