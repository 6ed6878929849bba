-- What one claim asks for. It arrives as a JSON object, whose fields are those of Demand in operations/jobs/demand.py.
local Auth = require('lib.auth')
local Limits = require('limits')
local Options = require('engine.store.options')

local in_range = Options.in_range
local type = type
local Demand = {}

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

local function is_valid(demand)
  if not is_text_list(demand.kinds, Limits.claim_kinds) then
    return false
  end
  local size = #demand.kinds
  if not is_integer_list(demand.lease_seconds, size, Limits.lease_min, Limits.lease_max) then
    return false
  end
  if demand.free and not is_integer_list(demand.free, size, 0, math.huge) then
    return false
  end
  if demand.pooled and not is_integer(demand.pooled, 0, size) then
    return false
  end
  if demand.pooled and not is_integer(demand.pool_free, 0, math.huge) then
    return false
  end
  if demand.projects and not is_text_list(demand.projects, Limits.grants) then
    return false
  end
  if demand.suspect_delay and not is_integer(demand.suspect_delay, 0, Limits.lease_max) then
    return false
  end
  return not demand.waiter or type(demand.waiter) == 'string' and demand.waiter:find('^%S+$')
end

-- Returns the demand, or nil if it is invalid. Its `projects` are reduced to those that the caller covers.
function Demand.decode(ctx, count, text)
  local ok, demand = pcall(cjson.decode, text)
  if not (ok and type(demand) == 'table' and is_valid(demand)) then
    return nil
  end
  if not in_range(count, 1, Limits.batch_jobs) then
    return nil
  end
  demand.count = count
  if demand.projects then
    local covered = {}
    for _, project in ipairs(demand.projects) do
      if Auth.covers(ctx, project) then
        covered[#covered + 1] = project
      end
    end
    demand.projects = covered
  end
  return demand
end

-- Returns how many more jobs the caller can take of its n-th kind.
function Demand.free(demand, n)
  local free = demand.count
  if demand.free then
    free = math.min(free, demand.free[n])
  end
  if demand.pooled and n <= demand.pooled then
    free = math.min(free, demand.pool_free)
  end
  return free
end

-- Returns whether the caller has named a kind, and can take another job of it.
function Demand.has_room(demand, kind)
  for n, name in ipairs(demand.kinds) do
    if name == kind then
      return Demand.free(demand, n) > 0
    end
  end
end

-- Subtracts jobs that the caller got of its n-th kind.
function Demand.fill(demand, n, jobs)
  demand.count = demand.count - jobs
  if demand.free then
    demand.free[n] = demand.free[n] - jobs
  end
  if demand.pooled and n <= demand.pooled then
    demand.pool_free = demand.pool_free - jobs
  end
end

return Demand
