#!lua flags=allow-oom
-- Take one claimable job under a lease that only one caller can win.
-- Request: kind ('' for any), lease in milliseconds; the waiter, when only a sign for it allows the claim, of that kind;
--          where the last look of this claim ended
-- Reply:   job_id, kind, payload, lease_until, attempts, fence, 'replay' or '', ids set aside as damaged, 'more' when
--          there may be more; or none, and 'after ' and where this look ended when it could not see all
-- Refuses: UNAUTHENTICATED, REQUEST_ID_REUSED
-- Touches: token, principal, drained, replay, ready, kinds, projects, projects_of, turns, job, payload, exhausted, damaged,
--          limits, running, waiting, waiter, wake, watched, profile, history
-- Cost:    O(G + log N): G the caller's grants (at most 1,000; 64 projects for a star), N jobs of a project and kind;
--          without a kind O(L) more for each of them, L the kinds held back (at most 50); 1,000 for a star then
-- Again:   under the same request id the same claim while its lease is live and current, else none; nothing written
-- Pieces:  clock, call, profile, unpaused, token, replay, event, ready, waiter, wake, claimable, job, sound, claim

-- check
if not read_principal() then return refuse('UNAUTHENTICATED') end
local answer, reused = recall()
if reused then return reused end
if answer then
  local claim = claimed_before(answer) or { '', '', '', '', '', '' }
  claim[7], claim[8], claim[9] = 'replay', '', 'more'
  return claim
end

-- write
local waiter, further = ARGV[9] or '', ''
if waiter ~= '' then
  local mark = redis.pcall('LPOP', key_wake(waiter))
  wanted = type(mark) == 'string' and mark:match('^kind:(.*)$')
  if not wanted then return { '', '', '', '', '', '', '', '', '' } end
end
if (ARGV[10] or '') ~= '' then look_behind = ARGV[10] end
local claim, more = claim_one()
if lacking then return lacking end
if claim then
  remember(claim[1] .. '/' .. claim[6])
  further = more and 'more' or ''
elseif seen_to and waiter == '' then
  further = 'after ' .. seen_to
end
claim = claim or { '', '', '', '', '', '' }
claim[7], claim[8], claim[9] = '', table.concat(aside, ' '), further
return claim
