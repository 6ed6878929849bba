-- Creates jobs. The tool job_create is a chunk of one.
-- Flags:     none
-- Arguments: the call's age, which is the milliseconds since it was first sent; '1' for the tool job_create,
--            or '' for an extension;
--            per job: job ID, project, kind, payload, options (see options.lua)
-- Reply:     effect (such as 'written'); one result per job, separated by commas. A result is one of:
--              <ID>       the job's ID
--              =<ID>      the ID of another job that already holds the unique key
--              !<error>   why the job was rejected. If the chunk has only one job, the call fails with this error
-- Errors:    INVALID_ARGUMENT, DENIED, LANE_NOT_FOUND, PROJECT_MISMATCH, JOB_NOT_FOUND, BATCH_NOT_FOUND, BATCH_ENDED,
--            QUOTA_EXCEEDED
-- Cost:      O(log N) per job and parent, for at most Limits.chunk_jobs jobs and Limits.chunk_bytes of payloads;
--            one step of cascade.lua if the `ttl_seconds` of some jobs have ended
-- Retry:     returns the first result if that call replied 'written'; otherwise runs again. The client chooses the IDs,
--            so even after the stored result has expired, a resent call does not duplicate a job that still exists.
--            If retention may have deleted the job by then, the job is rejected.
local Auth = require('lib.auth')
local BatchAdmission = require('engine.lifecycle.batch_admission')
local Batches = require('engine.store.batches')
local Cascade = require('engine.lifecycle.cascade')
local Controls = require('engine.scheduling.controls')
local Dependencies = require('engine.store.dependencies')
local Finished = require('engine.store.finished')
local Idempotency = require('lib.idempotency')
local Index = require('engine.lifecycle.index')
local Limits = require('limits')
local Memo = require('lib.memo')
local Options = require('engine.store.options')
local Records = require('engine.store.records')
local Script = require('entry.script')
local Transitions = require('engine.lifecycle.transitions')
local Unique = require('engine.store.unique')
local Views = require('engine.views.views')

local call = redis.call
local unpack = unpack
local ARGUMENTS_PER_JOB = 5
local PAYLOAD_OFFSET = 3
local FAILS_DEPENDENTS = { failed = true, exhausted = true, damaged = true }
local ONLY_BATCH_BYTES = #'{"batch_id":"00000000-0000-0000-0000-000000000000"}'
-- The batch's ID, if that is a job's only option. This spares the jobs of a large batch the decoding of their options.
local ONLY_BATCH_ID = Memo.new(function(encoded_options)
  return encoded_options:match('^{"batch_id":"([%x-]+)"}$') or false
end)

local function is_within_limits(args, first)
  if not Options.in_range((#args - first + 1) / ARGUMENTS_PER_JOB, 1, Limits.chunk_jobs) then
    return false
  end
  local bytes = 0
  local option_bytes = 0
  for n = first + PAYLOAD_OFFSET, #args, ARGUMENTS_PER_JOB do
    bytes = bytes + #args[n]
    option_bytes = option_bytes + #args[n + 1]
  end
  -- Limiting the size of the options also limits how many parent jobs `check_parents` reads. Each real parent adds a
  -- full-length job ID to the options, and `check_parents` stops at the first ID that does not exist.
  return bytes <= Limits.chunk_bytes and option_bytes <= Limits.chunk_options
end

-- Checks the new job's parents (the jobs and batches it depends on). Returns an error if a parent is not found, is in
-- another project, or waits for the job's own `batch`. Sets `options.blocked_by` to the IDs of the parents that block
-- the job, and `options.failed_parent` to the first of those parents that has failed.
local function check_parents(ctx, project, options, batch)
  -- Read the wildcard grant, which `Views.job` needs to decide whether the caller may see a parent. Authentication
  -- skipped it, because a job without parents does not need it.
  ctx.has_wildcard = Auth.granted(ctx, '*')
  local pending = {}
  local seen = {}
  for parent_id in Dependencies.parents(options) do
    local parent = Views.job(ctx, parent_id) or ctx.batches_due < math.huge and Batches.get_visible(ctx, parent_id)
    if not parent then
      return ctx.batches_denied and Batches.DENIED or 'JOB_NOT_FOUND'
    end
    local accepts_failure = Dependencies.accepts_failure(options, parent_id)
    if parent.project ~= project then
      return 'INVALID_ARGUMENT ' .. (accepts_failure and 'after_any' or 'after')
    end
    local has_failed = FAILS_DEPENDENTS[parent.status]
    if not (parent.status == 'completed' or has_failed and accepts_failure or seen[parent_id]) then
      pending[#pending + 1] = parent_id
      options.failed_parent = options.failed_parent or has_failed and parent
    end
    seen[parent_id] = true
  end
  options.blocked_by = pending[1] and table.concat(pending, ' ')
  if batch and pending[1] and BatchAdmission.would_deadlock(ctx, batch, options.blocked_by) then
    return 'INVALID_ARGUMENT own_batch'
  end
end

-- Checks that the caller may create the job. Returns the job's project, nil and its batch; or nil and an error.
local function authorize(ctx, project, lane_id, batch_id)
  if not ctx.conductor then
    return nil, 'DENIED role'
  end
  if lane_id then
    local lane_project = call('HGET', ctx.prefix .. 'lane:' .. lane_id, 'project')
    if not lane_project then
      return nil, 'LANE_NOT_FOUND'
    end
    if project ~= '' and project ~= lane_project then
      return nil, 'PROJECT_MISMATCH'
    end
    project = lane_project
  end
  local batch, problem
  if batch_id then
    batch, problem = BatchAdmission.find(ctx, batch_id)
    if not batch then
      return nil, problem
    end
    if project ~= batch.project and (project ~= '' or lane_id) then
      return nil, 'INVALID_ARGUMENT batch_id'
    end
    project = batch.project
  end
  if not Auth.granted(ctx, project) then
    return nil, 'DENIED grant'
  end
  return project, nil, batch
end

local function exists(ctx, job_id)
  return call('EXISTS', ctx.prefix .. 'job:' .. job_id) == 1
end

-- Whether an earlier attempt of this call could have left no trace: its result has expired, and retention has deleted
-- jobs that finished since. The age was measured before the client's own retries, which `replay_library` outlasts.
local function is_too_late(ctx, age_ms)
  return age_ms >= Idempotency.create_window(ctx)
    and Finished.deleted_since(ctx, ctx.now - age_ms - Limits.replay_library)
end

-- Creates one job. Returns the effect ('written' or 'replayed') and the job's ID, or nil and an error. If another job
-- holds the unique key, the second value is `=<that job's ID>`.
local function create(ctx, job_id, project, kind, payload, encoded_options)
  local options, problem, batch_id, batch
  if encoded_options ~= '' then
    batch_id = #encoded_options == ONLY_BATCH_BYTES and ONLY_BATCH_ID[encoded_options]
    if not batch_id then
      options, problem = Options.decode(ctx, encoded_options)
      batch_id = options and options.batch_id
    end
  end
  if problem then
    return nil, problem
  end
  if kind == '' or project == '*' then
    return nil, 'INVALID_ARGUMENT job'
  end
  project, problem, batch = authorize(ctx, project, options and options.lane_id, batch_id)
  if project and ctx.is_too_late then
    problem = 'INVALID_ARGUMENT late'
  elseif project and options and (options.after or options.after_any) then
    problem = check_parents(ctx, project, options, batch)
  end
  local holder = options
    and options.unique_key
    and not problem
    and Unique.holder(ctx, project, kind, options.unique_key)
  -- If another job holds the unique key, return that job's ID. Report 'written' although nothing was created, so that
  -- the result is stored for a retry. A durability check of that write then also covers the other job's creation.
  if holder and not exists(ctx, job_id) then
    if batch then
      Batches.set(batch, { skipped = batch.skipped + 1 })
    end
    return 'written', '=' .. holder
  end
  problem = problem or ctx.controls and Controls.charge_quota(ctx, project, #payload)
  if not problem and Transitions.create(ctx, job_id, project, kind, payload, options, batch) then
    local parent = options and options.failed_parent
    if parent then
      Cascade.fail(ctx, Records.read(ctx, job_id), parent.id, parent.status)
    end
    return 'written', job_id
  end
  -- If the job already exists, this call was resent and the first call created it. Report success, even if a check such
  -- as the quota would reject the job now.
  if not problem or exists(ctx, job_id) then
    return 'replayed', job_id
  end
  return nil, problem
end

-- Creates a chunk of jobs. Returns the effect ('written', 'replayed' or 'unchanged') and the jobs' comma-separated
-- results. Returns nil and an error if the chunk's size is invalid.
local function create_all(ctx, args, first)
  if not is_within_limits(args, first) then
    return nil, 'INVALID_ARGUMENT batch'
  end
  local effect = 'unchanged'
  local results = {}
  for n = first, #args, ARGUMENTS_PER_JOB do
    local job_effect, result = create(ctx, unpack(args, n, n + ARGUMENTS_PER_JOB - 1))
    if effect ~= 'written' then
      effect = job_effect or effect
    end
    results[#results + 1] = job_effect and result or '!' .. result
  end
  return effect, table.concat(results, ',')
end

return Script.tool(
  Index.buffered(function(ctx, args, first)
    if ctx.replay then
      return { 'replayed', ctx.replay }
    end
    if args[first] ~= '0' then
      ctx.is_too_late = is_too_late(ctx, tonumber(args[first]) or 0)
    end
    ctx.is_job_create = args[first + 1] == '1'
    first = first + 2
    local effect, result
    if #args - first + 1 == ARGUMENTS_PER_JOB and #args[first + PAYLOAD_OFFSET] <= Limits.chunk_bytes then
      effect, result = create(ctx, unpack(args, first))
    else
      effect, result = create_all(ctx, args, first)
    end
    if not effect then
      return nil, result
    end
    if effect == 'written' then
      Idempotency.store(ctx, result)
    end
    -- Fail some of the jobs whose `ttl_seconds` have ended, so that they do not pile up while no worker is running.
    if ctx.next_deadline <= ctx.now and effect == 'written' then
      Cascade.step(ctx)
    end
    return { effect, result }
  end),
  { bulk = true, creates = true, project_argument = 4 }
)
