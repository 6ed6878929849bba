-- Creates an open batch. The caller must be a conductor with an explicit grant for the project.
-- A job's later run gets its earlier batch, which is reopened if that job's failure has cancelled it.
-- Flags:     none
-- Arguments: batch ID, project, name; if a job is to fill the batch, its ID, the fence of its run, and a random
--            secret for a batch that has none yet (see filling.lua)
-- Reply:     effect (such as 'written'), the batch's row (see batch_views.lua); with a filler, the batch's secret
-- Errors:    INVALID_ARGUMENT, DENIED, LIMIT_REACHED; for a retry, BATCH_NOT_FOUND;
--            with a filler, JOB_NOT_FOUND and LEASE_EXPIRED
-- Cost:      O(log N), and one step of batch_upkeep.lua if that is due, or of revival.lua
-- Retry:     returns the same batch. The client chooses the ID, so even after the stored result has expired, a resent
--            call does not duplicate the batch.
local Auth = require('lib.auth')
local BatchCancellation = require('engine.lifecycle.batch_cancellation')
local BatchParents = require('engine.lifecycle.batch_parents')
local BatchUpkeep = require('engine.lifecycle.batch_upkeep')
local BatchViews = require('engine.views.batch_views')
local Batches = require('engine.store.batches')
local Events = require('lib.events')
local Filling = require('engine.creation.filling')
local Idempotency = require('lib.idempotency')
local Index = require('engine.lifecycle.index')
local Limits = require('limits')
local Queues = require('engine.store.queues')
local Records = require('engine.store.records')
local Revival = require('engine.lifecycle.revival')
local Script = require('entry.script')

local BYTES_PER_CHARACTER = 4
local SECRET_BYTES = 32

local function find_problem(ctx, project, name)
  if project == '*' or name == '' or #name > Limits.batch_name * BYTES_PER_CHARACTER then
    return 'INVALID_ARGUMENT name'
  end
  if not ctx.conductor then
    return 'DENIED role'
  end
  if not Auth.granted(ctx, project) then
    return 'DENIED grant'
  end
end

local function check_filler(ctx, job_id, fence, secret)
  if #(secret or '') ~= SECRET_BYTES then
    return 'INVALID_ARGUMENT secret'
  end
  local job = Records.read_visible(ctx, job_id)
  if not job then
    return 'JOB_NOT_FOUND'
  end
  return not Filling.is_current_run(ctx, job, fence) and 'LEASE_EXPIRED'
end

local function create(ctx, batch_id, project, name)
  local batch = { key = ctx.prefix .. 'batch:' .. batch_id }
  local event = tonumber(Events.newest(ctx))
  Batches.set(batch, {
    name = name,
    project = project,
    status = 'open',
    position = Queues.next_score(ctx),
    total = 0,
    first_event = event,
    last_event = event,
    created_by = ctx.actor,
    created_at = ctx.now,
    changed_at = ctx.now,
  })
  Batches.remember(ctx, batch_id, nil)
  batch = Batches.get(ctx, batch_id)
  Batches.index(ctx, batch)
  return batch
end

return Script.tool(
  Index.buffered(function(ctx, batch_id, project, name, filler, fence, secret)
    local problem = find_problem(ctx, project, name) or filler and check_filler(ctx, filler, fence, secret)
    if problem then
      return nil, problem
    end
    local earlier = filler and Batches.get(ctx, batch_id)
    if earlier then
      BatchParents.set_filler(ctx, earlier, filler)
      BatchCancellation.reopen(ctx, earlier)
      Revival.step(ctx)
      return { 'written', BatchViews.row(ctx, earlier), Filling.keep_secret(ctx, earlier, secret) }
    end
    if ctx.replay or Batches.get(ctx, batch_id) then
      local existing, missing = Batches.get_visible(ctx, ctx.replay or batch_id)
      return existing and { 'replayed', BatchViews.row(ctx, existing) }, missing
    end
    if redis.call('ZCARD', Batches.listing_key(ctx, 'open', project)) >= Limits.open_batches then
      return nil, 'LIMIT_REACHED batches'
    end

    -- Delete old batches here too, so that they do not pile up while no worker is running.
    BatchUpkeep.step_if_due(ctx)
    local batch = create(ctx, batch_id, project, name)
    if filler then
      BatchParents.set_filler(ctx, batch, filler)
    end
    Idempotency.store(ctx, batch_id)
    return { 'written', BatchViews.row(ctx, batch), filler and Filling.keep_secret(ctx, batch, secret) }
  end),
  { creates = true }
)
