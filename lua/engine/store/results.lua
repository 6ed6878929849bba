-- The result of a completed job, in the string `result:<job ID>`. Scripts never look inside it.
local Counters = require('engine.store.counters')
local Limits = require('limits')
local Memory = require('lib.memory')

local MAX_MEMORY_RATIO = 1.1
local Results = {}

function Results.key(ctx, job_id)
  return ctx.prefix .. 'result:' .. job_id
end

-- Whether the server has memory for a result. Jobs may finish on a full server, so without this check large results
-- would grow it until the operating system kills it.
function Results.fits(ctx, result)
  return #result <= Limits.error or not Memory.is_above(ctx, MAX_MEMORY_RATIO)
end

-- Stores a result. Returns by how many bytes the job has grown, as text for its event.
function Results.store(ctx, queue, job, result)
  redis.call('SET', Results.key(ctx, job.id), result)
  return Counters.resize(queue, job, #result)
end

-- Returns '' if there is no result.
function Results.read(ctx, job)
  local result = job.state == 'completed' and redis.pcall('GET', Results.key(ctx, job.id))
  return type(result) == 'string' and result or ''
end

return Results
