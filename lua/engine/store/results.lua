-- The result of a completed job, in the string `result:<job ID>`. Scripts never look inside it.
local Counters = require('engine.store.counters')
local Limits = require('limits')
local Memory = require('lib.memory')

local Results = {}

function Results.key(ctx, job_id)
  return ctx.prefix .. 'result:' .. job_id
end

-- Whether a result may be stored. A small result always fits. A large result is refused if Redis is well over its
-- `maxmemory`. Jobs may finish even when Redis is full, so without this check Redis could grow until the operating
-- system kills it.
function Results.fits(ctx, result)
  return #result <= Limits.error or not Memory.is_above(ctx, Memory.SHARES.large_results)
end

-- Stores a result, and adds its size to the job's size. Returns the added bytes as text, to record in the job's event.
function Results.store(ctx, queue, job, result)
  redis.call('SET', Results.key(ctx, job.id), result)
  return Counters.resize(queue, job, #result)
end

-- Whether a completed job has a result, a `result_ref`, or a reason why its result was not stored.
function Results.exists(ctx, job_id)
  local result_ref, reason = unpack(redis.call('HMGET', ctx.prefix .. 'job:' .. job_id, 'result_ref', 'reason'))
  return result_ref or reason or redis.call('EXISTS', Results.key(ctx, job_id)) == 1
end

-- Returns '' if there is no result.
function Results.read(ctx, job)
  local result = job.state == 'completed' and redis.pcall('GET', Results.key(ctx, job.id))
  return type(result) == 'string' and result or ''
end

return Results
