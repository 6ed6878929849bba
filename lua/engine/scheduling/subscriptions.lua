-- Which queues have a live worker, and which of those workers are idle.
--
-- A subscription is a set of kinds and of projects that a worker has asked for in the last 30 seconds. Workers that
-- want the same jobs share a subscription. Its entries in the sorted sets below are refreshed only every ten seconds,
-- or after one of those workers stops. So having many kinds adds little to the cost of a claim.
--
-- To find the workers for the kind `email` in the project `shop`, we intersect the subscribers of the two. The cost
-- depends on the smaller set, so 1,000 email workers of other tenants do not slow down a small project.
--
-- Redis keys:
--   subscription:<ID>               when the subscription was last refreshed
--   kind_subscribers:<kind>         subscription IDs by expiry; the kind '' means any
--   project_subscribers:<project>   the same; the project '*' means any
--   idle:<ID>                       the names of the subscription's lists of idle workers, by expiry. A list's name is
--                                   made of the kinds for which its workers have no free slot (see `full_kinds`)
--   waiting:<ID>:<digest>           one such list: `<waiter> <client ID>` by expiry (see idle_workers.lua)
local ClaimSpec = require('engine.scheduling.claim_spec')
local Codec = require('lib.codec')
local Expiring = require('lib.expiring')
local Scope = require('engine.scheduling.scope')

local call = redis.call
local concat = table.concat
local sha1 = redis.sha1hex
local TEXT = Codec.TEXT
local TTL_MS = 30000
local REFRESH_MS = 10000
local LISTS_PER_PAGE = 16
-- A call stops searching for idle workers once it has read this many bytes. That is enough to try each of 50 kinds on
-- 200 workers, even with the longest kind names. A worker that the search misses finds the job at its next poll.
local SEARCH_BYTES = 64 * 2 ^ 20
-- A rough cost of reading one entry or page, besides its text. It is charged against SEARCH_BYTES.
local BYTES_PER_ENTRY = 500
local IDS_PER_COMMAND = 1000
local ANY_PROJECT = { '*' }
-- Appended to `full_kinds` for a worker that runs a suspect (see suspects.lua). No kind contains this character.
local HAS_SUSPECT = '\n'
local Subscriptions = {}

local function charge(ctx, bytes)
  ctx.searched_bytes = (ctx.searched_bytes or 0) + bytes
end

local function may_search(ctx)
  return (ctx.searched_bytes or 0) < SEARCH_BYTES
end

local function is_fresh(ctx, key)
  local age = ctx.now - (tonumber(call('GET', key)) or -math.huge)
  return age >= 0 and age < REFRESH_MS
end

-- Records that the caller is a live worker for the claim spec's queues. Returns the subscription's ID.
function Subscriptions.renew(ctx, spec)
  local is_all = Scope.is_all(ctx, spec)
  local id = sha1((is_all and '*' or Scope.digest(ctx, spec)) .. '\n' .. concat(spec.kinds, '\t')):sub(1, 20)
  local key = ctx.prefix .. 'subscription:' .. id
  if is_fresh(ctx, key) then
    return id
  end
  call('SET', key, ctx.now_text, 'PX', TEXT[TTL_MS])
  for _, kind in ipairs(spec.kinds) do
    Expiring.add(ctx, ctx.prefix .. 'kind_subscribers:' .. kind, id, ctx.now + TTL_MS, TTL_MS)
  end
  -- A scope that is too large to list subscribes to any project. A worker is woken only for those that it has a grant
  -- for, because idle_workers.lua checks that.
  for _, project in ipairs(not is_all and Scope.projects(ctx, spec) or ANY_PROJECT) do
    Expiring.add(ctx, ctx.prefix .. 'project_subscribers:' .. project, id, ctx.now + TTL_MS, TTL_MS)
  end
  return id
end

-- Records that a worker has stopped. If others share the subscription, their next claim renews it.
function Subscriptions.cancel(ctx, id)
  call('DEL', ctx.prefix .. 'subscription:' .. id)
end

-- Returns a string that names the caller's list of idle workers: the kinds for which it has no free slot, each between
-- tabs, followed by HAS_SUSPECT if it runs a suspect (see suspects.lua).
function Subscriptions.full_kinds(spec)
  local full = {}
  for n, kind in ipairs(spec.kinds) do
    if ClaimSpec.free(spec, n) <= 0 then
      full[#full + 1] = kind .. '\t'
    end
  end
  if (spec.suspect_delay or 0) > 0 then
    full[#full + 1] = HAS_SUSPECT
  end
  return '\t' .. concat(full)
end

function Subscriptions.list_key(ctx, id, full_kinds)
  return ctx.prefix .. 'waiting:' .. id .. ':' .. sha1(full_kinds):sub(1, 20)
end

local function add_matches(ctx, ids, kind, project_key)
  local kind_key = ctx.prefix .. 'kind_subscribers:' .. kind
  local entries = call('ZINTER', '2', kind_key, project_key, 'AGGREGATE', 'MIN', 'WITHSCORES')
  charge(ctx, #entries * BYTES_PER_ENTRY)
  for n = #entries, 2, -2 do -- the newest first
    if tonumber(entries[n]) > ctx.now then
      ids[#ids + 1] = entries[n - 1]
    end
  end
end

-- Returns the IDs of the subscriptions that include a queue. Exact matches come before wildcard matches. The result is
-- cached in `queue` for the rest of the script call.
local function find(ctx, queue)
  if queue.subscriptions then
    return queue.subscriptions
  end
  -- Read the kind's subscribers only if some worker serves this project, or all projects. This keeps the response time
  -- from revealing whether other tenants have workers of the kind.
  local ids = {}
  local project_keys = {}
  for _, project in ipairs({ queue.project, '*' }) do
    local key = ctx.prefix .. 'project_subscribers:' .. project
    if call('EXISTS', key) == 1 then
      project_keys[#project_keys + 1] = key
    end
  end
  for _, kind in ipairs({ queue.kind, '' }) do
    for _, key in ipairs(project_keys) do
      add_matches(ctx, ids, kind, key)
    end
  end
  queue.subscriptions = ids
  return ids
end

-- Whether a worker has recently asked for a queue's jobs, and its subscription has not been cancelled since.
function Subscriptions.has_live_worker(ctx, queue)
  for _, id in ipairs(find(ctx, queue)) do
    if call('EXISTS', ctx.prefix .. 'subscription:' .. id) == 1 then
      return true
    end
  end
  return false
end

-- Reads one page of `idle:<ID>`, newest first. Each entry names one list of idle workers (see `full_kinds`).
local function read_lists(ctx, id, offset)
  local key = ctx.prefix .. 'idle:' .. id
  local page = call('ZRANGE', key, '+inf', ctx.now_text, 'BYSCORE', 'REV', 'LIMIT', TEXT[offset], TEXT[LISTS_PER_PAGE])
  charge(ctx, BYTES_PER_ENTRY)
  for _, full_kinds in ipairs(page) do
    charge(ctx, BYTES_PER_ENTRY + #full_kinds)
  end
  return page
end

-- Returns an iterator over the keys of the lists whose idle workers have a free slot for a queue's jobs.
-- With `is_suspect`, it leaves out the idle workers that already run a suspect.
function Subscriptions.idle_lists(ctx, queue, is_suspect)
  local ids = may_search(ctx) and find(ctx, queue) or {}
  local needle = '\t' .. queue.kind .. '\t'
  local position = 0
  local page = {}
  local is_last_page = true
  -- We page through the sorted set `idle:<ID>` by offset, but the set can shrink meanwhile: waking a list's last worker
  -- removes that list's entry. To miss no entry, the offset (`skipped`) counts only the entries that we did not return.
  -- An entry can therefore be read twice, and `returned` keeps us from returning it twice.
  local skipped, returned

  local function turn_page()
    if is_last_page then
      position = position + 1
      skipped = 0
      returned = {}
    end
    if not (ids[position] and may_search(ctx)) then
      return false
    end
    page = read_lists(ctx, ids[position], skipped)
    is_last_page = #page < LISTS_PER_PAGE
    return true
  end

  local function has_slot(full_kinds)
    return not (full_kinds:find(needle, 1, true) or is_suspect and full_kinds:find(HAS_SUSPECT))
  end

  return function()
    while page[1] or turn_page() do
      local full_kinds = table.remove(page, 1)
      if full_kinds and not returned[full_kinds] and has_slot(full_kinds) then
        returned[full_kinds] = true
        return Subscriptions.list_key(ctx, ids[position], full_kinds)
      end
      skipped = skipped + 1
    end
  end
end

function Subscriptions.has_idle_worker(ctx, queue)
  local next_list = Subscriptions.idle_lists(ctx, queue)
  return next_list() ~= nil
end

-- Returns one pseudo-queue that combines a kind's queues in several projects. `has_live_worker` and `has_idle_worker`
-- are true for it if they are for any of those queues. Checking 100 projects then takes about four commands, not 500.
function Subscriptions.merge(ctx, kind, projects)
  local keys = { ctx.prefix .. 'project_subscribers:*' }
  for n, project in ipairs(projects) do
    keys[n + 1] = ctx.prefix .. 'project_subscribers:' .. project
  end
  local candidates = may_search(ctx) and call('ZUNION', #keys, unpack(keys)) or {}
  charge(ctx, #candidates * BYTES_PER_ENTRY)
  local ids = {}
  for first = 1, #candidates, IDS_PER_COMMAND do
    local last = math.min(#candidates, first + IDS_PER_COMMAND - 1)
    for _, name in ipairs({ kind, '' }) do
      local expiries = call('ZMSCORE', ctx.prefix .. 'kind_subscribers:' .. name, unpack(candidates, first, last))
      for n, expires_at in ipairs(expiries) do
        if expires_at and tonumber(expires_at) > ctx.now then
          table.insert(ids, candidates[first + n - 1])
        end
      end
    end
  end
  return { kind = kind, subscriptions = ids }
end

return Subscriptions
