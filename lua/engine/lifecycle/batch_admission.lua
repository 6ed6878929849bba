-- Decides whether a new job may join a batch. These functions write nothing.
local Auth = require('lib.auth')
local Batches = require('engine.store.batches')
local Dependencies = require('engine.store.dependencies')

local call = redis.call
-- How many dependents one call follows in search of jobs that would wait for their own batch.
local MAX_LINKS = 1000
local BatchAdmission = {}

-- Returns the batch if it takes jobs, or nil and an error.
function BatchAdmission.find(ctx, batch_id)
  -- Read the wildcard grant, which the authentication of a create skips.
  if ctx.has_wildcard == nil then
    ctx.has_wildcard = Auth.granted(ctx, '*')
  end
  local batch, problem = Batches.get_visible(ctx, batch_id)
  if batch and (batch.cancelled or Batches.has_ended(batch)) then
    return nil, 'BATCH_ENDED'
  end
  return batch, problem
end

-- Whether a job of the batch could never run with these parents, because one of them is the batch, or waits for it
-- through other jobs and batches. `parent_ids` are separated by spaces.
function BatchAdmission.would_deadlock(ctx, batch, parent_ids)
  local waiting = { batch.id }
  local seen = {}
  for _, id in ipairs(waiting) do
    if parent_ids:find(id, 1, true) then
      return true
    end
    local budget = MAX_LINKS - (ctx.links_followed or 0)
    if budget > 0 and not seen[id] then
      seen[id] = true
      local dependents = call('ZRANGE', Dependencies.key(ctx, id), 0, budget - 1)
      ctx.links_followed = (ctx.links_followed or 0) + #dependents
      for _, job_id in ipairs(dependents) do
        waiting[#waiting + 1] = job_id
        waiting[#waiting + 1] = call('HGET', ctx.prefix .. 'job:' .. job_id, 'batch_id') or nil
      end
    end
  end
  return false
end

return BatchAdmission
