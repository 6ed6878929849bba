-- What one claim asks for. It arrives as a JSON object with the fields of ClaimSpec in operations/jobs/claim_spec.py,
-- and `waiter` if the caller wants to be woken.
--
-- Three numbers limit how many jobs of a kind a claim takes. `count` limits the whole chunk. `free` has a limit for
-- each kind. `pool_free` is a joint limit for the first `pooled` kinds, which share a worker's threads. With a count of
-- 10, 8 free slots for `email` and 3 free threads, a claim takes 3 emails.
--
-- A claim with `ahead` may prefetch more jobs than the worker has free slots (see ahead.lua). Then `total` limits the
-- whole chunk, and `count` is the number of free slots, which may be 0. The prefetched jobs are claimed with a second
-- claim spec, whose `may_wait` limits how many jobs of each kind are prefetched.
local Auth = require('lib.auth')
local Limits = require('limits')
local Options = require('engine.store.options')

local in_range = Options.in_range
local type = type
local ClaimSpec = {}

local function is_integer(value, minimum, maximum)
  return type(value) == 'number' and in_range(value, minimum, maximum)
end

local function is_text_list(list, max_size)
  if type(list) ~= 'table' or #list == 0 or #list > max_size then
    return false
  end
  for n = 1, #list do
    if type(list[n]) ~= 'string' then
      return false
    end
  end
  return true
end

local function is_integer_list(list, size, minimum, maximum)
  if type(list) ~= 'table' or #list ~= size then
    return false
  end
  for n = 1, size do
    if not is_integer(list[n], minimum, maximum) then
      return false
    end
  end
  return true
end

local function is_valid_ahead(spec, count)
  if not spec.free or spec.kinds[1] == '' then
    return false
  end
  return is_integer(spec.slots, 0, count) and is_integer_list(spec.ahead, #spec.kinds, 0, math.huge)
end

local function is_valid_max_attempts(by_kind)
  if type(by_kind) ~= 'table' then
    return false
  end
  for _, count in pairs(by_kind) do
    if not is_integer(count, 1, Limits.max_attempts) then
      return false
    end
  end
  return true
end

local function is_valid(spec)
  if not is_text_list(spec.kinds, Limits.claim_kinds) then
    return false
  end
  local size = #spec.kinds
  if not is_integer_list(spec.lease_seconds, size, Limits.lease_min, Limits.lease_max) then
    return false
  end
  if spec.free and not is_integer_list(spec.free, size, 0, math.huge) then
    return false
  end
  if spec.pooled and not is_integer(spec.pooled, 0, size) then
    return false
  end
  if spec.pooled and not is_integer(spec.pool_free, 0, math.huge) then
    return false
  end
  if spec.projects and not is_text_list(spec.projects, Limits.listed_projects) then
    return false
  end
  if spec.suspect_delay and not is_integer(spec.suspect_delay, 0, Limits.lease_max) then
    return false
  end
  if spec.max_attempts and not is_valid_max_attempts(spec.max_attempts) then
    return false
  end
  return not spec.waiter or type(spec.waiter) == 'string' and spec.waiter:find('^%S+$')
end

-- Returns the claim spec, or nil if it is invalid. Removes from `projects` any that the caller has no grant for.
function ClaimSpec.decode(ctx, count, text)
  local ok, spec = pcall(cjson.decode, text)
  if not (ok and type(spec) == 'table' and is_valid(spec)) then
    return nil
  end
  if not in_range(count, 1, Limits.chunk_jobs) then
    return nil
  end
  spec.count = count
  -- Ignore any `may_wait` that the caller sent. That field is internal, and is set by ahead.lua.
  spec.may_wait = nil
  if spec.ahead then
    if not is_valid_ahead(spec, count) then
      return nil
    end
    spec.total = count
    spec.count = spec.slots
  end
  if spec.projects then
    local covered = {}
    for _, project in ipairs(spec.projects) do
      if Auth.covers(ctx, project) then
        covered[#covered + 1] = project
      end
    end
    spec.projects = covered
  end
  return spec
end

-- Returns how many more jobs the caller can take of its n-th kind.
function ClaimSpec.free(spec, n)
  local free = spec.count
  if spec.free then
    free = math.min(free, spec.free[n])
  end
  if spec.pooled and n <= spec.pooled then
    free = math.min(free, spec.pool_free)
  end
  return free
end

-- Returns whether `kind` is in the claim spec's `kinds`, and the caller can take another job of that kind.
function ClaimSpec.has_room(spec, kind)
  for n, name in ipairs(spec.kinds) do
    if name == kind then
      return ClaimSpec.free(spec, n) > 0
    end
  end
end

-- Subtracts `jobs` newly claimed jobs of the n-th kind from each count in the claim spec that limits that kind.
function ClaimSpec.fill(spec, n, jobs)
  spec.count = spec.count - jobs
  if spec.free then
    spec.free[n] = spec.free[n] - jobs
  end
  if spec.may_wait then
    spec.may_wait[n] = spec.may_wait[n] - jobs
  end
  if spec.pooled and n <= spec.pooled then
    spec.pool_free = spec.pool_free - jobs
  end
end

return ClaimSpec
