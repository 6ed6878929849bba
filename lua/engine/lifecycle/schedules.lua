-- Stores cron schedules and their next ticks. A tick is a time at which a schedule is due. Clients compute the ticks
-- from the cron expression, and the scripts ensure that a tick creates at most one job.
--
-- Redis keys:
--   schedule:<ID>   a hash with the FIELDS below. The ID is `<project>:<name>`. `version` is the event that last
--                   changed the definition. `declared_at` is when a worker last confirmed that its code declares the
--                   schedule, or 0 if the schedule was last set in another way. `last_at` is when a tick was last
--                   handled. If that tick was skipped, the hash also has `skipped`: `<last_at> <time of the last run>
--                   <ID of the job that held the unique key>`. `paused` is a flag. `resumed_at` is when the latest
--                   pause ended, and no tick up to then creates a job. Those two are absent until they are set.
--   schedules       all IDs, in lexical order
local Auth = require('lib.auth')
local Codec = require('lib.codec')
local Controls = require('engine.scheduling.controls')
local Events = require('lib.events')
local Limits = require('limits')
local Options = require('engine.store.options')

local call = redis.call
-- How far ahead a schedule's next tick may be. February 29 can take 40 years to fall on the same weekday again.
local MAX_GAP_MS = 41 * 366 * 86400000
local FIELDS =
  { 'cron', 'timezone', 'kind', 'payload', 'options', 'owner', 'version', 'next_at', 'last_at', 'declared_at' }
local CODE_PREFIX = 'code:'
local Schedules = {}

function Schedules.id(project, name)
  return Codec.escape(project) .. ':' .. name
end

-- Returns a schedule. Its `damaged` flag is set if it lacks a field, has an invalid time, or does not exist.
function Schedules.read(ctx, id)
  local schedule = { id = id, key = ctx.prefix .. 'schedule:' .. id }
  schedule.project, schedule.name = Codec.split(id)
  local values = redis.pcall('HMGET', schedule.key, 'paused', 'resumed_at', unpack(FIELDS))
  schedule.paused = values[1] == '1'
  schedule.resumed_at = tonumber((values[2] or ''):match('^%d+$')) or 0
  for n, field in ipairs(FIELDS) do
    local is_time = field:sub(-3) == '_at'
    local value = values[n + 2]
    if value and is_time then
      value = #value < 15 and tonumber(value:match('^%d+$') or '')
    end
    schedule[field] = value or is_time and 0 or ''
    schedule.damaged = schedule.damaged or not value
  end
  return schedule
end

-- Returns a sound schedule, or nil and an error. The name of one that is declared in code may lack its prefix.
function Schedules.find(ctx, project, name)
  for _, id in ipairs({ Schedules.id(project, name), Schedules.id(project, CODE_PREFIX .. name) }) do
    local schedule = Schedules.read(ctx, id)
    if not schedule.damaged and Options.decode(ctx, schedule.options) then
      return schedule
    end
  end
  return nil, 'SCHEDULE_NOT_FOUND'
end

-- Returns the options of a sound schedule's job for the time `tick`.
function Schedules.job_options(ctx, schedule, tick)
  local options = schedule.options ~= '' and Options.decode(ctx, schedule.options) or {}
  options.tick = Codec.int(tick)
  options.tick_zone = schedule.timezone
  return options
end

function Schedules.is_tick(ctx, text)
  return Options.in_range(tonumber(text), 1, ctx.now + MAX_GAP_MS)
end

-- Whether the owner could call job_create in the schedule's project.
function Schedules.is_authorized(ctx, schedule)
  local owner = { prefix = ctx.prefix, now = ctx.now, actor = schedule.owner }
  return Auth.principal(owner, schedule.project) and owner.conductor and Auth.granted(owner, schedule.project)
end

-- Returns 'active', or the reason why the schedule cannot create a job now.
function Schedules.status(ctx, schedule)
  if schedule.damaged or not Options.decode(ctx, schedule.options) then
    return 'damaged'
  end
  if schedule.paused then
    return 'paused'
  end
  if not Schedules.is_authorized(ctx, schedule) then
    return 'denied'
  end
  if ctx.controls and ctx.controls.paused then
    return 'profile_paused'
  end
  if schedule.declared_at > 0 and ctx.now > schedule.declared_at + Limits.schedule_declared then
    return 'undeclared'
  end
  if not ctx.controls then
    return 'active'
  end
  local problem = Controls.charge_quota(ctx, schedule.project, #schedule.payload)
  ctx.controls.remaining = nil -- nothing was created, so the charge must not count against the next schedule
  return problem and 'quota_exceeded' or 'active'
end

-- If a schedule's last tick was skipped, returns the job that held its unique key, and when a tick last created a job.
function Schedules.find_skip(schedule)
  local skipped_at, ran_at, job_id = (call('HGET', schedule.key, 'skipped') or ''):match('^(%d+) (%d+) (.+)')
  if tonumber(skipped_at) == schedule.last_at then
    return job_id, tonumber(ran_at)
  end
end

-- Records whether the tick that is handled now is skipped, because the job `blocker_id` holds the unique key.
function Schedules.record_skip(ctx, schedule, blocker_id)
  if not blocker_id then
    call('HDEL', schedule.key, 'skipped')
    return
  end
  local _, ran_at = Schedules.find_skip(schedule)
  call(
    'HSET',
    schedule.key,
    'skipped',
    ctx.now_text .. ' ' .. Codec.int(ran_at or schedule.last_at) .. ' ' .. blocker_id
  )
end

-- Deletes a schedule. Returns 'written', or 'unchanged' if it did not exist.
function Schedules.remove(ctx, schedule)
  if call('ZREM', ctx.prefix .. 'schedules', schedule.id) + call('DEL', schedule.key) == 0 then
    return 'unchanged'
  end
  Events.record_for_profile(ctx, 'profile.unscheduled', { project = schedule.project, reason = schedule.name })
  return 'written'
end

return Schedules
