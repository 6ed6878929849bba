-- Reads the heartbeats that show which workers are alive. Leases alone say who owns a job.
--
-- Redis keys:
--   heartbeats:<client ID>   maps a worker ID to a JSON array: time, holder, concurrency, running jobs, claim spec.
--                            The claim spec is JSON text with `kinds` and optionally `projects`. It also has
--                            `more_kinds` if the list of kinds was truncated
--   workers                  client IDs by the time of their latest heartbeat
-- A worker is live for TTL_MS after a heartbeat. The entry is kept for KEEP_MS, which tells a worker that is gone from
-- an executor that never sends heartbeats.
local Heartbeats = { TTL_MS = 30000, KEEP_MS = 3600000 }

function Heartbeats.key(ctx, client_id)
  return ctx.prefix .. 'heartbeats:' .. client_id
end

-- Returns up to `count` principals that have had a heartbeat in the last `ms`, the latest first.
function Heartbeats.list_principals(ctx, ms, count)
  local since = '(' .. string.format('%.0f', ctx.now - ms)
  return redis.call('ZRANGE', ctx.prefix .. 'workers', '+inf', since, 'BYSCORE', 'REV', 'LIMIT', 0, count)
end

function Heartbeats.sent_at(entry)
  return tonumber(entry:match('%d+')) or 0
end

function Heartbeats.is_live(ctx, entry)
  return Heartbeats.sent_at(entry) > ctx.now - Heartbeats.TTL_MS
end

-- Returns the entry of a worker that has stopped in good order, given its last one. It is dated so that it is no longer
-- live, and has no holder, so that the process does not count as silent.
function Heartbeats.as_stopped(ctx, entry)
  local ok, fields = pcall(cjson.decode, entry)
  return ok and cjson.encode({ string.format('%.0f', ctx.now - Heartbeats.TTL_MS), false, '0', '0', fields[5] })
end

local function to_set(list)
  local set = {}
  for _, name in ipairs(list) do
    set[name] = true
  end
  return set
end

local function decode(entry)
  local fields = cjson.decode(entry)
  local spec = cjson.decode(fields[5])
  return {
    seen_at = Heartbeats.sent_at(entry),
    holder = fields[2],
    concurrency = fields[3],
    running = fields[4],
    spec = fields[5], -- for people to read
    kinds = to_set(spec.kinds),
    projects = spec.projects and to_set(spec.projects),
    may_have_any_kind = spec.more_kinds and fields[4] ~= '0',
  }
end

-- Decodes a heartbeat into the worker's `holder`, load, kinds and projects. Returns false if it is malformed.
function Heartbeats.decode(entry)
  local ok, worker = pcall(decode, entry)
  return ok and worker
end

-- Whether a worker claims jobs of this project and kind. If the heartbeat's list of kinds was truncated, a busy worker
-- is assumed to take any kind. An idle worker needs no such guess, because subscriptions.lua records all its kinds.
function Heartbeats.asks_for(worker, project, kind)
  return (worker.kinds[kind] or worker.may_have_any_kind) and (not worker.projects or worker.projects[project])
end

return Heartbeats
