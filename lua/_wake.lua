-- Wake the first of those in an index who may see the project; tell whether there was one. A script that has looked at
-- a thousand looks no further: who is not woken looks by himself within seconds.
local looked = 0

local function wake_one(index, project, kind)
  for first = 0, 999, 64 do
    local waiters = redis.call('ZRANGE', index, '(' .. whole(now), '+inf', 'BYSCORE', 'LIMIT', first, 64)
    for _, waiter in ipairs(waiters) do
      if looked == 1000 then return false end
      looked = looked + 1
      local of = redis.call('HGET', key_waiter(waiter), 'client_id')
      local found = redis.call('HMGET', key_principal(of or ''), 'state', 'grant:*', 'grant:' .. project)
      if found[1] == 'live' and (found[2] or found[3]) then
        withdraw(waiter)
        sign(waiter, kind)
        return true
      end
    end
    if #waiters < 64 then return false end
  end
  return false
end

local function waited_for(kind) return redis.call('EXISTS', key_waiting(kind), key_waiting('')) > 0 end

-- Wake one waiter for work that is, or soon will be, claimable; tell whether there was one.
local function wake(project, kind)
  return waited_for(kind) and (wake_one(key_waiting(kind), project, kind) or wake_one(key_waiting(''), project, kind))
end
