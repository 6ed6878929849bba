-- Searches the jobs and batches that cannot end before a given one has, so that a call can refuse to close a cycle.
-- The search is bounded. `shampoo doctor` finds the cycles that it misses.
local Batches = require('engine.store.batches')
local Dependencies = require('engine.store.dependencies')

local call = redis.call
local MAX_LINKS = 1000 -- how many dependents one call follows
local Cycles = {}

-- A batch needs its filler only to close it.
local function batch_needs(ctx, batch, job_id)
  return Batches.awaits_close(batch) or call('ZSCORE', Batches.jobs_key(ctx, batch, 'awaited'), job_id)
end

-- Whether an entry of `dependents:<parent>` needs that parent. Also returns the entry's batch, if it is a job with one.
local function needs(ctx, dependent_id, parent_id)
  local state, fence, batch_id =
    unpack(call('HMGET', ctx.prefix .. 'job:' .. dependent_id, 'state', 'fence', 'batch_id'))
  if not state then
    local batch = Batches.get(ctx, dependent_id)
    return batch and batch_needs(ctx, batch, parent_id)
  end
  local parent = ctx.batches and ctx.batches[parent_id]
  if parent and parent.filler == dependent_id then
    return state ~= 'failed' and parent.waiter_fence == fence, batch_id
  end
  return true, batch_id
end

-- Whether any of `wanted_ids`, which are separated by spaces, is in the list `needing`, or needs one that is.
local function search(ctx, needing, wanted_ids)
  local seen = {}
  local function add_dependent(dependent_id, parent_id)
    local is_needing, batch_id = needs(ctx, dependent_id, parent_id)
    if is_needing then
      needing[#needing + 1] = dependent_id
      needing[#needing + 1] = batch_id and Batches.get(ctx, batch_id) and batch_id or nil
    end
  end
  for _, id in ipairs(needing) do
    if wanted_ids:find(id, 1, true) then
      return true
    end
    local budget = MAX_LINKS - (ctx.links_followed or 0)
    if budget > 0 and not seen[id] then
      seen[id] = true
      local dependents = call('ZRANGE', Dependencies.key(ctx, id), 0, budget - 1)
      ctx.links_followed = (ctx.links_followed or 0) + #dependents
      for _, dependent_id in ipairs(dependents) do
        add_dependent(dependent_id, id)
      end
    end
  end
  return false
end

-- Whether one of these jobs or batches is the batch, or needs it. `ids` are separated by spaces.
function Cycles.need_batch(ctx, ids, batch)
  return search(ctx, { batch.id }, ids)
end

-- Whether a batch cannot end before the job has.
function Cycles.needs_job(ctx, batch, job)
  local own_batch = job.batch_id and Batches.get(ctx, job.batch_id)
  return search(ctx, { job.id, own_batch and own_batch.id or nil }, batch.id)
end

return Cycles
