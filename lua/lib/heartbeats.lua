-- The live workers. Only queries read this: leases alone decide who owns a job.
--
--   heartbeats:<client ID>   worker ID to a JSON array: time, holder, concurrency, running jobs, claim spec. The last
--                            is JSON text with `kinds`, perhaps `projects`, and `more_kinds` if some did not fit
--   workers                  client IDs by the time of their latest heartbeat
local Heartbeats = { TTL_MS = 30000 }

function Heartbeats.key(ctx, client_id)
  return ctx.prefix .. 'heartbeats:' .. client_id
end

function Heartbeats.is_live(ctx, entry)
  return (tonumber(entry:match('%d+')) or 0) > ctx.now - Heartbeats.TTL_MS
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
    holder = fields[2],
    concurrency = fields[3],
    running = fields[4],
    spec = fields[5],
    kinds = to_set(spec.kinds),
    projects = spec.projects and to_set(spec.projects),
    may_have_any_kind = spec.more_kinds and fields[4] ~= '0',
  }
end

-- Returns a worker's `holder`, its load and what it asks for, or false if it sent something else.
function Heartbeats.decode(entry)
  local ok, worker = pcall(decode, entry)
  return ok and worker
end

-- A busy worker whose list of kinds was cut short gets the benefit of the doubt. An idle one has a subscription.
function Heartbeats.asks_for(worker, project, kind)
  return (worker.kinds[kind] or worker.may_have_any_kind) and (not worker.projects or worker.projects[project])
end

return Heartbeats
