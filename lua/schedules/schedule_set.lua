-- Creates or replaces a schedule, owned by the caller.
-- Flags:     none
-- Arguments: project, name, next tick, 'declared' or '', cron expression, time zone, kind, payload, options
-- Reply:     effect (such as 'written'), whether the definition or its owner changed (1 or 0)
-- Errors:    INVALID_ARGUMENT, DENIED, QUOTA_EXCEEDED
-- Cost:      O(log N + Limits.schedules)
-- Retry:     runs again. Setting the same cron expression again does not skip or repeat a tick.
local Codec = require('lib.codec')
local Events = require('lib.events')
local Guards = require('entry.guards')
local Limits = require('limits')
local Options = require('engine.store.options')
local Schedules = require('engine.lifecycle.schedules')
local Script = require('entry.script')

local call = redis.call
local int = Codec.int

local function is_full(index, project)
  local prefix = '[' .. Codec.escape(project)
  return call('ZRANGE', index, prefix .. ':', prefix .. ';', 'BYLEX', 'LIMIT', int(Limits.schedules - 1), '1')[1]
end

return Script.tool(function(ctx, project, name, tick, declared, cron, timezone, kind, payload, options)
  local decoded = Options.decode(ctx, options)
  if
    kind == ''
    or project == '*'
    or #payload > Limits.schedule_payload
    or not Schedules.is_tick(ctx, tick)
    or not decoded
    or decoded.after
    or decoded.after_any
    or decoded.lane_id
    or decoded.batch_id
  then
    return nil, 'INVALID_ARGUMENT schedule'
  end
  local denial = Guards.check_conductor(ctx, project)
  if denial then
    return nil, denial
  end
  local old = Schedules.read(ctx, Schedules.id(project, name))
  local index = ctx.prefix .. 'schedules'
  if not call('ZSCORE', index, old.id) and is_full(index, project) then
    return nil, 'QUOTA_EXCEEDED schedules'
  end

  local next_at = tonumber(tick)
  local same_ticks = not old.damaged and old.cron == cron and old.timezone == timezone
  -- If the cron expression and time zone are unchanged, keep the stored `next_at` when the caller's value would skip a
  -- pending tick or repeat a fired tick. Otherwise use the caller's value. That corrects a `next_at` that a faulty
  -- client stored too far ahead.
  if same_ticks and (old.next_at < next_at or next_at <= old.last_at) then
    next_at = old.next_at
  end
  -- If a schedule is declared in code and is unchanged, keep its owner for as long as that owner is authorized.
  -- Otherwise workers that run the same code as different principals would keep taking the schedule from each other.
  local same_owner = old.owner == ctx.actor or declared ~= '' and Schedules.is_authorized(ctx, old)
  local same = same_ticks and same_owner and old.kind == kind and old.payload == payload and old.options == options
  -- stylua: ignore
  call('HSET', old.key,
    'next_at', int(next_at),
    'last_at', int(old.last_at),
    'declared_at', declared ~= '' and ctx.now_text or '0'
  )
  call('ZADD', index, '0', old.id)
  if same then
    return { 'written', 0 }
  end
  local event = { project = project, reason = name, to = cron .. ' ' .. timezone }
  -- stylua: ignore
  call('HSET', old.key,
    'cron', cron,
    'timezone', timezone,
    'kind', kind,
    'payload', payload,
    'options', options,
    'owner', ctx.actor,
    'version', Events.record_for_profile(ctx, 'profile.scheduled', event)
  )
  return { 'written', 1 }
end)
