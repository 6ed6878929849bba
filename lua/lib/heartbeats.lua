-- The live workers. Only listings read this: leases alone decide who owns a job.
--
--   heartbeats:<client ID>   worker ID to a JSON array: time, holder, concurrency, running jobs, kinds...
--   workers                  client IDs by the time of their latest heartbeat
local Heartbeats = { TTL_MS = 30000 }

function Heartbeats.key(ctx, client_id) return ctx.prefix .. 'heartbeats:' .. client_id end

function Heartbeats.is_live(ctx, entry) return (tonumber(entry:match('%d+')) or 0) > ctx.now - Heartbeats.TTL_MS end

return Heartbeats
