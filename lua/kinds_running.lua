#!lua flags=no-writes
-- Count what runs of some kinds, and the exhausted jobs of all.
-- Request: kinds, at most 200
-- Reply:   server time, 'partial' when not all exhausted jobs were looked at; a list in the order asked, each: claimed
--          jobs under a live lease, expired ones, the kind's limit ('' when it has none), 'paused' or ''; a list of
--          kinds with jobs that have no attempt left, each: kind, exhausted jobs, how many of these are stored as
--          claimed, jobs under their last live lease
-- Refuses: nothing
-- Touches: running, kind, exhausted, job
-- Cost:    O(K log N): K kinds of N running jobs; at most 1,000 jobs with no attempt left are looked at
-- Again:   the counts as they are then
-- Pieces:  clock, call
local NOW, AFTER, rows, of, spent_rows, partial = whole(now), '(' .. whole(now), {}, {}, {}, ''

-- check
for n = 7, #ARGV do
  local running, set = key_running(ARGV[n]), redis.call('HMGET', key_kind(ARGV[n]), 'limit', 'paused')
  rows[n - 6] = { redis.call('ZCOUNT', running, AFTER, '+inf'), redis.call('ZCOUNT', running, '-inf', NOW),
    set[1] or '', set[2] and 'paused' or '' }
end
for _, range in ipairs({ { '-inf', NOW }, { AFTER, '+inf' } }) do
  local spent = redis.call('ZRANGE', key_exhausted(), range[1], range[2], 'BYSCORE', 'LIMIT', 0, 500)
  for _, job_id in ipairs(spent) do
    local job = redis.pcall('HMGET', key_job(job_id), 'kind', 'state', 'lease_until')
    if job[1] then
      local row, claimed = of[job[1]] or { 0, 0, 0 }, job[2] == 'claimed'
      local held = claimed and (tonumber(job[3]) or 0) > now
      of[job[1]] = row
      local n = held and 3 or 1
      row[n] = row[n] + 1
      if claimed and not held then row[2] = row[2] + 1 end
    end
  end
  if #spent == 500 and redis.call('ZCOUNT', key_exhausted(), range[1], range[2]) > 500 then partial = 'partial' end
end
for kind, row in pairs(of) do spent_rows[#spent_rows + 1] = { kind, row[1], row[2], row[3] } end
return { NOW, partial, rows, spent_rows }
