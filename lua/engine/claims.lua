-- Chooses the jobs to claim: round-robin between projects, and within a project by priority, then first in, first out.
local Auth = require('lib.auth')
local Cascade = require('engine.cascade')
local Codec = require('lib.codec')
local Controls = require('engine.controls')
local Leases = require('engine.leases')
local Limits = require('limits')
local Queues = require('engine.queues')
local Timers = require('engine.timers')
local call, int, TEXT = redis.call, Codec.int, Codec.TEXT
local MAX_STEPS = 3 * Limits.batch_jobs -- jobs, queues and projects that one call looks at
local MAX_BLOCKED = 2 * Limits.limited_kinds -- kinds at a concurrency limit, and kinds at a rate limit
local Claims = {}

-- Costs O(grants), however many other projects have work.
local function granted_projects(ctx, rotation, after)
  local granted, projects, positions = Auth.projects(ctx), {}, {}
  for n, score in ipairs(granted[1] and call('ZMSCORE', rotation, unpack(granted)) or {}) do
    if score and tonumber(score) > (tonumber(after) or -math.huge) then
      projects[#projects + 1], positions[granted[n]] = granted[n], tonumber(score)
    end
  end
  table.sort(projects, function(a, b) return positions[a] < positions[b] end)
  return projects
end

-- Returns the caller's next projects after a position in the rotation, more than `count` unless these are all.
local function next_projects(ctx, rotation, after, count)
  -- Starting from the grants also keeps the response time from revealing whether other projects have work.
  if not ctx.star and Auth.few_projects(ctx) then return granted_projects(ctx, rotation, after) end
  local projects = after and call('ZRANGE', rotation, '(' .. after, '+inf', 'BYSCORE', 'LIMIT', '0', int(count + 1))
    or call('ZRANGE', rotation, '0', TEXT[count])
  for n = 1, #projects do
    if not Auth.covers(ctx, projects[n]) then return granted_projects(ctx, rotation, after) end
  end
  return projects
end

-- Returns the kind that a project should be served from, or nil if controls block all its work.
-- Without a filter this is the kind with the lowest bound, and the second result is the bound of the runner-up.
local function next_kind(ctx, project, filter)
  if ctx.controls and Controls.is_drained(ctx, 'project', project) then return nil end
  if filter ~= '' then return (not ctx.controls or Controls.capacity(ctx, filter) > 0) and filter or nil end
  local last = ctx.controls and (ctx.controls.limited or ctx.controls.throttled) and int(MAX_BLOCKED + 1) or '1'
  local kinds, first = call('ZRANGE', ctx.prefix .. 'kinds:' .. project, '0', last, 'WITHSCORES'), nil
  for n = 1, #kinds, 2 do
    if Controls.capacity(ctx, kinds[n]) > 0 then
      if first then return first, kinds[n + 1] end
      first = kinds[n]
    end
  end
  return first
end

local function is_blocked(ctx, filter)
  return ctx.controls and (Controls.caller_is_drained(ctx) or Controls.capacity(ctx, filter) <= 0)
end

local function has_budget(batch) return batch.steps > 0 and batch.bytes < Limits.batch_bytes end

-- Leases up to `share` jobs of a project. Returns whether it has no more to offer.
local function serve(ctx, batch, project, filter, share)
  local target = #batch.claims + share
  repeat
    batch.steps = batch.steps - 1
    local kind, max_score = next_kind(ctx, project, filter)
    if not kind then return true end
    local count = target - #batch.claims
    if ctx.controls then count = math.min(count, Controls.capacity(ctx, kind)) end
    if Leases.take(ctx, batch, Queues.get(ctx, project, kind), count, max_score) then return true end
  until #batch.claims == target or not has_budget(batch)
  return false
end

-- Gives each of the next projects an equal share of what the batch still needs. Returns whether there may be more.
local function serve_round(ctx, batch, filter, count)
  local rotation, claims = ctx.prefix .. 'rotation:' .. filter, batch.claims
  -- With a single grant there is no order to look up.
  local granted = not ctx.star and Auth.few_projects(ctx)
  local projects = granted and #granted == 1 and granted or next_projects(ctx, rotation, batch.cursor, count - #claims)
  if not projects[1] then return false end
  local share = projects[2] and math.max(1, math.floor((count - #claims) / #projects)) or count - #claims
  for n = 1, #projects do
    local size_before = #claims
    local depleted = serve(ctx, batch, projects[n], filter, share)
    if depleted and not projects[2] and not ctx.controls then return false end -- it has left the rotation
    if #claims > size_before then
      call('ZADD', rotation, 'XX', int(ctx.newest_event + ctx.offset), projects[n]) -- the claim's event is new
    elseif depleted and projects[2] then
      batch.cursor = call('ZSCORE', rotation, projects[n]) or batch.cursor -- a blocked project keeps its place
    end
    if depleted and not projects[2] then return false end
    if #claims == count or not has_budget(batch) then break end
  end
  return true
end

-- Claims up to `count` jobs of a kind ('' for any), skipping the projects up to `cursor`. Returns the batch:
--   claims     per job: `<job ID> <fence> <attempts> <lease_until> <project>`, then `<max_attempts> <trace>` if it has
--              either or a group, then `<group_limit> <group>` if it has a group; names are percent-encoded
--   contents   per job: its kind and its payload
--   more       whether other jobs may be claimable; if the batch is empty, the client must call again with `cursor`
-- If it met corrupt jobs in the caller's queues, `quarantined` has their IDs, separated by spaces.
function Claims.take(ctx, filter, lease_ms, count, cursor)
  Cascade.advance(ctx)
  local batch = {
    claims = { nil }, contents = { nil, nil }, -- sized for one job
    more = true, cursor = cursor, bytes = 0, steps = MAX_STEPS,
    lease_until = ctx.now + lease_ms, lease_until_text = int(ctx.now + lease_ms),
  }
  repeat
    batch.more = not is_blocked(ctx, filter) and serve_round(ctx, batch, filter, count)
  until not batch.more or #batch.claims == count or not has_budget(batch)
  -- A promotion can give work to a project that was skipped, so the next call starts from the front.
  if not batch.more and (Timers.pending(ctx) or cursor and ctx.promoted) then batch.more, batch.cursor = true, nil end
  return batch
end

-- Whether a claim for this kind ('' for any) is worth trying. Writes nothing and ignores pending timers.
function Claims.available(ctx, filter)
  if is_blocked(ctx, filter) then return false end
  local projects = next_projects(ctx, ctx.prefix .. 'rotation:' .. filter, nil, ctx.controls and MAX_STEPS or 0)
  for n, project in ipairs(projects) do
    if n > MAX_STEPS or next_kind(ctx, project, filter) then return true end
  end
  return false
end

return Claims
