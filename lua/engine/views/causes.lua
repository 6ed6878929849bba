-- Names what is behind a reason of blockers.lua: which parent, limit or pause keeps a job waiting.
--
-- A cause has a `text` for people, and a `type` and a `subject` from which redis-cli builds the command that lifts it.
local Batches = require('engine.store.batches')
local Controls = require('engine.scheduling.controls')
local Dependencies = require('engine.store.dependencies')
local Fleet = require('engine.views.fleet')
local Groups = require('engine.scheduling.groups')
local RateLimits = require('engine.scheduling.rate_limits')
local Stopping = require('engine.store.stopping')
local Views = require('engine.views.views')
local int = require('lib.codec').int

local MAX_PER_REASON = 5
local MAX_ANCESTORS = 100
-- The type of the cause that a failed parent is, by the type that `describe_parent` gives it.
local FAILURE_TYPES = {
  parent_job = 'failed_job',
  parent_batch = 'failed_batch',
  open_batch = 'failed_batch',
  parent_missing = 'deleted_parent',
}
local Causes = {}
-- By reason, functions that call `add(type, subject, text)` for each cause. That returns whether it takes more.
local finders = {}

local function name_project(project)
  return project == '' and 'untagged work' or 'project ' .. project
end

-- Returns the type and the text of the cause that a parent is. A parent is always in its dependent's project, but the
-- batch that a job has opened may be in another. The text must not tell a hidden batch from a deleted one.
local function describe_parent(ctx, parent_id)
  local job = Views.job(ctx, parent_id)
  if job then
    local status = Stopping.ends_at(ctx, parent_id) and 'which is still stopping' or 'whose status is ' .. job.status
    return 'parent_job', 'job ' .. parent_id .. ' (' .. (job.kind or '?') .. '), ' .. status
  end
  local batch = Batches.get_visible(ctx, parent_id)
  if not batch then
    return 'parent_missing', parent_id .. ', which is missing or outside your grants'
  end
  local stopping = Batches.count_stopping(ctx, batch)
  local pending, failed = Batches.count_pending(ctx, batch) + stopping, Batches.count_failed(ctx, batch) - stopping
  local counts = int(pending) .. ' pending and ' .. int(failed)
  local status = batch.status == 'open' and 'has not been closed' or 'has the status ' .. batch.status
  status = batch.cancelled and 'was cancelled' or status
  local text = 'batch ' .. parent_id .. ' (' .. (batch.name or '') .. '), which ' .. status .. ', with ' .. counts
  return batch.status == 'open' and 'open_batch' or 'parent_batch', text .. ' failed'
end

function finders.blocked(ctx, job, add)
  for parent_id in job.blocked_by:gmatch('%S+') do
    local type, text = describe_parent(ctx, parent_id)
    if not add(type, parent_id, 'it waits for ' .. text) then
      return
    end
  end
end

local function find_stop(ctx, job, add)
  if Stopping.ends_at(ctx, job.id) then
    add('stopping', job.id, 'its cancelled run has not stopped yet, so another run could work beside it')
  end
end

function finders.delayed(ctx, job, add)
  find_stop(ctx, job, add)
  if job.waiting_for_batch then
    local type, text = describe_parent(ctx, job.waiting_for_batch)
    add(type, job.waiting_for_batch, 'it waits for ' .. text)
  end
end

-- Follows a failed parent up to the job or batch that failed by itself. Only that one can be retried.
local function find_first_failure(ctx, parent_id)
  for _ = 1, MAX_ANCESTORS do
    local parent = Views.job(ctx, parent_id)
    local earlier = parent and parent.state == 'failed' and Dependencies.failed_parent(ctx, parent)
    if not earlier then
      break
    end
    parent_id = earlier
  end
  return parent_id
end

function finders.terminal(ctx, job, add)
  find_stop(ctx, job, add)
  local parent_id = job.state == 'failed' and Dependencies.failed_parent(ctx, job)
  if not parent_id then
    return
  end
  local first_id = find_first_failure(ctx, parent_id)
  local type, text = describe_parent(ctx, first_id)
  if first_id ~= parent_id then
    text = select(2, describe_parent(ctx, parent_id)) .. ', and so ' .. text
  end
  add(FAILURE_TYPES[type], first_id, 'it needs ' .. text)
end

function finders.kind_full(ctx, job, add)
  add('limit', job.kind, 'kind ' .. job.kind .. ' has a concurrency limit of ' .. int(Controls.limit(ctx, job.kind)))
end

function finders.rate_limited(ctx, job, add)
  local rates = { RateLimits.by_kind(ctx)[job.kind] or false, RateLimits.per_customer(ctx, job.kind) or false }
  for _, rate in ipairs(rates) do
    if rate then
      add('rate', job.kind, 'kind ' .. job.kind .. ' has a rate limit of ' .. rate.text)
    end
  end
end

function finders.group_full(ctx, job, add)
  if Groups.has_stopping(ctx, job.project, job.group) then
    add(
      'group_stopping',
      job.id,
      'a cancelled job of group ' .. job.group .. ' has not stopped yet, and keeps its slot'
    )
  else
    add('group', job.group, 'all slots of group ' .. job.group .. ' are in use')
  end
end

function finders.group_delayed(_, job, add)
  add('group_delay', job.id, 'group ' .. job.group .. ' is delayed')
end

function finders.kind_paused(_, job, add)
  add('kind_pause', job.kind, 'kind ' .. job.kind .. ' is paused')
end

function finders.project_drained(_, job, add)
  add('project_pause', job.project, name_project(job.project) .. ' is paused')
end

function finders.no_principal_covers(_, job, add)
  add('grant', job.project, 'no enabled principal has a grant for ' .. name_project(job.project))
end

-- Only a caller with the wildcard grant learns the names of other principals and of their processes.
function finders.principal_drained(ctx, job, add)
  for _, field in ipairs(redis.call('HKEYS', ctx.prefix .. 'drained')) do
    local name = field:match('^principal:(.*)')
    if name and (ctx.has_wildcard or name == ctx.actor) and Fleet.may_claim(ctx, name, job.project) then
      add('principal_pause', name, 'principal ' .. name .. ' is paused')
    end
  end
end

function finders.holder_drained(ctx, job, add)
  local holders = ctx.has_wildcard and Fleet.list_paused_holders(ctx, job) or {}
  if not holders[1] and Controls.is_paused(ctx, 'holder', ctx.holder) then
    holders = { ctx.holder }
  end
  for _, holder in ipairs(holders) do
    add('holder_pause', holder, 'holder ' .. holder .. ' is paused')
  end
end

-- Returns the first causes of each of the reasons, as lists of their type, subject and text.
function Causes.list(ctx, job, reasons)
  local causes = {}
  for _, reason in ipairs(reasons) do
    local room = MAX_PER_REASON
    local function add(...)
      room = room - 1
      causes[#causes + 1] = room >= 0 and { ... } or nil
      return room > 0
    end
    if finders[reason] then
      finders[reason](ctx, job, add)
    end
  end
  return causes
end

return Causes
