-- Says whether new work is rejected, and why. `shampoo status` finds that out by calling job_create, which a read-only
-- function cannot do. So this reads INFO, and only warns where that leaves a doubt.
local Calls = require('cli.calls')
local Eviction = require('lib.eviction')
local Memory = require('lib.memory')

local MIB = 2 ^ 20
-- A request itself takes memory, so a server that producers have filled is often just below its limit. It counts as
-- almost full with less free memory than both of these, as in operations/queries/probes.py.
local MIN_FREE_BYTES = MIB
local MIN_FREE_SHARE = 0.1
local Rejections = {}

local function reject(ctx, reason)
  Calls.show(ctx, 'new work is rejected', reason)
end

local function warn(ctx, text)
  Calls.show(ctx, 'warning', text)
end

local function has_line(info, line)
  return info:find('\n' .. line .. '\r', 1, true)
end

local function show_memory(ctx)
  local memory = Memory.read(ctx)
  local usage = string.format('%.1f of %.1f MiB used', memory.used / MIB, memory.maximum / MIB)
  local margin = math.min(MIN_FREE_BYTES, MIN_FREE_SHARE * memory.maximum)
  if Eviction.may_evict_jobs(ctx) then
    reject(ctx, 'Redis may evict any key under ' .. memory.policy .. '; set maxmemory-policy to noeviction')
    Calls.show(ctx, '  exempt', 'clients with SHAMPOO_ALLOW_EVICTION')
  elseif Memory.is_above(ctx, 1) then
    reject(ctx, 'Redis is full, with ' .. usage)
  elseif memory.maximum - memory.used < margin and memory.maximum > 0 then
    warn(ctx, 'Redis is almost full, with ' .. usage .. ', and takes no job that does not fit')
  end
end

-- INFO has the number of good replicas only if writes need some. It has neither how many they need, nor whether a
-- failed snapshot stops them.
local function show_durability(ctx, info)
  if has_line(info, 'min_slaves_good_slaves:0') then
    reject(ctx, 'too few replicas are connected for min-replicas-to-write')
  end
  if has_line(info, 'aof_enabled:1') and has_line(info, 'aof_last_write_status:err') then
    reject(ctx, 'Redis cannot write its append-only file')
  elseif has_line(info, 'rdb_last_bgsave_status:err') then
    warn(ctx, 'Redis could not save a snapshot, and takes no writes if stop-writes-on-bgsave-error applies')
  end
end

function Rejections.show(ctx)
  reject(ctx, ctx.controls and ctx.controls.paused and 'the profile is paused')
  local info = redis.pcall('INFO', 'persistence', 'replication')
  if type(info) ~= 'string' then
    warn(ctx, 'scripts may not call INFO, so this cannot tell whether Redis takes new work')
  elseif has_line(info, 'role:slave') then
    warn(ctx, 'this is a replica; ask its primary whether it takes new work')
  else
    show_memory(ctx)
    show_durability(ctx, info)
  end
end

return Rejections
