-- Explains what a principal's claim would find in one page of its queues. For operators only.
-- Flags:     no-writes
-- Arguments: client ID, holder, kind ('' for any), cursor
-- Reply:     the fields of _ClaimReply in operations/reports/explain.py
-- Errors:    UNAUTHENTICATED if the caller is not an operator
-- Cost:      O(grants), O(log N) per queue, and the checks of blockers.lua for at most MAX_CHECKED jobs
local Auth = require('lib.auth')
local Blockers = require('engine.views.blockers')
local Codec = require('lib.codec')
local Groups = require('engine.scheduling.groups')
local Queues = require('engine.store.queues')
local RateWaits = require('engine.scheduling.rate_waits')
local Script = require('entry.script')
local Stats = require('engine.views.stats')
local Views = require('engine.views.views')

local call = redis.call
local DELAYED, READY_AT = 4, 12 -- positions in a row of `Stats.count`
local MAX_CHECKED = 100
local HAS_END = { group_delayed = true, rate_limited = true, slot_reserved = true }

-- Switches `ctx` from the operator to the given principal. Returns a reason code if that principal cannot claim at all.
local function impersonate(ctx, client_id, holder)
  ctx.operator = false
  ctx.actor = client_id
  ctx.holder = holder
  local live = Auth.principal(ctx)
  local control = Blockers.controls(ctx)[1]
  if control == 'profile_paused' then
    return control
  end
  if not live then
    return call('HEXISTS', ctx.principal_key, 'state') == 1 and 'disabled' or 'unknown_principal'
  end
  local projects = Auth.few_projects(ctx)
  return control or projects and not projects[1] and 'no_grants'
end

local function first_members(key, max_score, count)
  return ipairs(call('ZRANGE', key, '-inf', max_score, 'BYSCORE', 'LIMIT', 0, count))
end

-- Returns a sample of the groups that have an expired lease, a delay, or a slot that is reserved or held by a cancelled
-- job. Each comes with its project. Such a group may have waiting jobs even though its placeholder (the marker
-- `@<group>`) is not in the ready queue.
local function find_blocked_groups(ctx)
  local found = {}
  for _, name in first_members(ctx.prefix .. 'timers', ctx.now_text, MAX_CHECKED) do
    for _, index in ipairs(Auth.covers(ctx, (Codec.split(name))) and { 'leases:', 'last_leases:' } or {}) do
      for _, job_id in first_members(ctx.prefix .. index .. name, ctx.now_text, MAX_CHECKED - #found) do
        found[#found + 1] = Views.job(ctx, job_id) or {}
      end
    end
  end
  for _, slot_timer in first_members(ctx.prefix .. 'rechecks', '+inf', MAX_CHECKED) do
    local project, group = Codec.split(slot_timer:match('^group (.*)') or '')
    if group ~= '' then
      found[#found + 1] = { project = project, group = group }
    end
  end
  for _, name in first_members(ctx.prefix .. 'group_delays', '+inf', MAX_CHECKED) do
    local project, group = Codec.split(name)
    found[#found + 1] = { project = project, group = group }
  end
  return found
end

-- Returns the job IDs and group markers that a claim might try: those in the ready queue, the jobs whose delay or lease
-- has ended, and a marker for each of the project's groups from `find_blocked_groups`.
local function find_candidates(ctx, search, queue, grouped)
  local markers = RateWaits.markers(ctx, queue, search.budget)
  local entries = markers[1] and RateWaits.is_held(ctx, queue) and markers or {}
  for _, index in ipairs({ 'ready', 'leases', 'delayed', 'retrying' }) do
    local max_score = index == 'ready' and '+inf' or ctx.now_text
    for _, entry in first_members(Queues.key(ctx, index, queue), max_score, search.budget) do
      entries[#entries + 1] = entry
    end
  end
  search.groups = search.groups or grouped > 0 and find_blocked_groups(ctx)
  for _, item in ipairs(grouped > 0 and search.groups or {}) do
    if item.group and item.project == queue.project then
      entries[#entries + 1] = Groups.MARKER .. item.group
    end
  end
  return entries
end

-- Explains a queue that has due jobs. If it finds a claimable job, sets `search.job_id` and returns 'claimable'.
-- Otherwise returns the obstacle's reason code and, if known, when the obstacle ends. Once `search.job_id` is set,
-- later calls check no jobs, and return a reason only if the whole queue or its kind is blocked.
local function explain_queue(ctx, search, queue, grouped)
  local control = Blockers.controls(ctx, queue)[1]
  if control then
    return control
  end
  search.kinds[queue.kind] = search.kinds[queue.kind] or { Blockers.kind(ctx, queue.kind) }
  local reason, ends_at = unpack(search.kinds[queue.kind])
  if reason or search.job_id then
    return reason, ends_at
  end
  for _, entry in ipairs(find_candidates(ctx, search, queue, grouped)) do
    if search.budget == 0 then
      break
    end
    search.budget = search.budget - 1
    local job_id = Stats.resolve(ctx, queue, entry)
    local job = job_id and Views.job(ctx, job_id)
    if job then
      local blocker, blocked_until = Blockers.job(ctx, job)
      if not blocker then
        blocker, blocked_until = Blockers.reservation(ctx, queue, job)
      end
      reason = blocker or 'claimable'
      if HAS_END[reason] and blocked_until then
        ends_at = math.min(ends_at or blocked_until, blocked_until)
      end
    elseif job_id then
      reason = 'damaged'
    end
    if reason == 'claimable' then
      search.job_id = job_id
      break
    end
  end
  return reason or grouped > 0 and 'group_full' or 'unindexed', HAS_END[reason] and ends_at
end

local function count_damaged(ctx, kind)
  local count = 0
  for _, job_id in first_members(ctx.prefix .. 'damaged', '+inf', MAX_CHECKED) do
    local job = Views.job(ctx, job_id)
    if job and (kind == '' or job.kind == kind) then
      count = count + 1
    end
  end
  return count
end

-- Returns 'endless' if the queue's next timer is only that of a wait which has no end (see views.lua).
local function explain_timer(ctx, queue, ready_at)
  local job_id = call('ZRANGE', Queues.key(ctx, 'delayed', queue), ready_at, ready_at, 'BYSCORE', 'LIMIT', 0, 1)[1]
  local job = job_id and Views.job(ctx, job_id)
  return job and job.status == 'delayed' and not job.due_at and 'endless' or nil
end

return Script.query(function(ctx, client_id, holder, kind, cursor)
  if not ctx.operator then
    return nil, 'UNAUTHENTICATED'
  end
  local rejection = impersonate(ctx, client_id, holder)
  if rejection then
    return { ctx.now_text, rejection }
  end
  local queues, next_cursor = Stats.queues(ctx, cursor, nil, kind ~= '' and kind)
  local search = { budget = MAX_CHECKED, kinds = {} }
  local rows = {}
  for n, queue in ipairs(queues) do
    local counts, due, grouped = Stats.count(ctx, queue)
    local reason, ends_at
    if due > 0 then
      reason, ends_at = explain_queue(ctx, search, queue, grouped)
    elseif counts[DELAYED] > 0 then
      reason = explain_timer(ctx, queue, counts[READY_AT])
    end
    rows[n] = { counts, reason or '', ends_at or '' }
    if search.budget == 0 then
      next_cursor = queue.name
      break
    end
  end
  local work_elsewhere = ctx.has_wildcard and 0 or call('EXISTS', ctx.prefix .. 'rotation:' .. kind)
  return { ctx.now_text, '', next_cursor, rows, search.job_id or '', count_damaged(ctx, kind), work_elsewhere }
end)
