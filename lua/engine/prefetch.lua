-- A claim that an idle worker pipelines behind its BLPOP, so that a new job reaches it without another round trip.
--
-- It takes one job, and only if the waiter was woken, which proves that the worker had a slot for it when it last
-- claimed. The waiter's record then has `prefetched`, `<job ID> <kind>`, in case the next claim crosses the reply.
local Claims = require('engine.claims')
local Demand = require('engine.demand')
local Waiters = require('engine.waiters')
local Prefetch = {}

-- Returns a batch like that of Claims.take.
function Prefetch.take(ctx, demand)
  local record = Waiters.read(ctx, demand.waiter)
  if not (record and record.woken) then return { claims = {}, contents = {} } end
  Waiters.remove(ctx, record)
  demand.count, demand.free = 1, {}
  for n, kind in ipairs(demand.kinds) do
    demand.free[n] = record.full_kinds:find('\t' .. kind .. '\t', 1, true) and 0 or 1
  end
  local batch = Claims.take(ctx, demand)
  if batch.claims[1] then
    Waiters.note_prefetch(ctx, record, batch.claims[1]:match('^%S+') .. ' ' .. batch.contents[1])
  end
  return batch
end

-- Takes a prefetched job's slot out of a demand that was sent before the worker knew of the job.
function Prefetch.subtract(demand, record)
  local job_id, kind = record.prefetched:match('^(%S+) (.*)')
  if job_id == demand.prefetched then return end
  for n = 1, #demand.kinds do
    if demand.kinds[n] == kind then Demand.fill(demand, n, 1) end
  end
end

return Prefetch
