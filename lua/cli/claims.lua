-- The redis-cli command that lists a kind's claimed jobs.
--
-- It scans the lease indexes, and does not page through them in order as job_list_by_status.lua does. Every renewal
-- changes that order, so a person would see the same jobs again and again, and never reach those with long leases.
-- A cursor is `<position in INDEXES>/<ZSCAN cursor>/<queue>`. Position 0 continues behind that queue.
local Calls = require('cli.calls')
local Codec = require('lib.codec')
local Fleet = require('engine.views.fleet')
local Queues = require('engine.store.queues')
local Stats = require('engine.views.stats')
local Text = require('cli.text')
local Views = require('engine.views.views')

local INDEXES = { 'last_leases', 'leases' } -- a running job can move from the first to the second, but not back
local JOBS_PER_PAGE = 50 -- roughly, because ZSCAN returns a small index whole
local Claims = {}

-- Says when a job of views.lua was claimed, and by whom.
function Claims.describe(ctx, job)
  -- A claim over HTTP has no holder, unless the caller names one.
  local claimer = (job.holder or '') ~= '' and job.holder or 'principal ' .. (job.owner or '?')
  if not Fleet.is_spent(ctx) and Fleet.is_silent(ctx, job.owner, job.holder) then
    claimer = claimer .. ', which has gone silent'
  end
  return 'claimed ' .. Text.relative_time(ctx, job.changed_at) .. ' by ' .. claimer
end

-- Returns a page of the IDs in a kind's lease indexes, and the next cursor, if any.
local function scan(ctx, kind, cursor)
  local position, from, name = cursor:match('^([012])/(%d+)/(.*)')
  if not position then
    Calls.fail_on_cursor()
  end
  local queues, last_name = Stats.queues(ctx, name, nil, kind)
  if position ~= '0' then
    table.insert(queues, 1, Queues.get(ctx, Codec.split(name)))
    if queues[1].kind ~= kind then
      Calls.fail_on_cursor()
    end
  end
  local job_ids = {}
  for n, queue in ipairs(queues) do
    for index = n == 1 and position == '2' and 2 or 1, #INDEXES do
      local key = Queues.key(ctx, INDEXES[index], queue)
      if #job_ids >= JOBS_PER_PAGE and redis.call('EXISTS', key) == 1 then
        return job_ids, index .. '/0/' .. queue.name
      end
      local entries
      from, entries = unpack(redis.call('ZSCAN', key, from, 'COUNT', JOBS_PER_PAGE))
      for entry = 1, #entries, 2 do
        table.insert(job_ids, entries[entry])
      end
      if from ~= '0' then
        return job_ids, index .. '/' .. from .. '/' .. queue.name
      end
    end
  end
  return job_ids, last_name ~= '' and '0/0/' .. last_name
end

function Claims.list(ctx, input)
  local job_ids, cursor = scan(ctx, input.kind, input.cursor or '0/0/')
  local jobs = {}
  for _, job_id in ipairs(job_ids) do
    local job = Views.job(ctx, job_id)
    if job and job.status == 'claimed' then
      table.insert(jobs, job)
    end
  end
  Calls.show(ctx, 'claimed', #jobs .. ' shown')
  for _, job in ipairs(jobs) do
    local lease = 'lease ends ' .. Text.relative_time(ctx, job.lease_until)
    Calls.show(ctx, job.id, 'fence ' .. (job.fence or '?') .. ', ' .. lease .. ', ' .. Claims.describe(ctx, job))
  end
  Calls.show_cursor(ctx, cursor)
end

return Claims
