-- The fence that a client remembers from its own claim, and sends as `~<fence>` with a call that was given none.
--
-- Such a fence only stops a call that would otherwise act on a later claim. Every other call gets the same answer as
-- without a fence, such as JOB_NOT_CLAIMED for another principal's claim, or success for a repeated outcome.
local byte = string.byte
local REMEMBERED = byte('~')
local Fences = {}

-- Returns the fence to check the call against, or '' for none. `may_override` says whether the call may act on
-- another principal's claim.
function Fences.resolve(ctx, job, fence, may_override)
  if fence == job.fence or byte(fence) ~= REMEMBERED then
    return fence
  end
  local would_act = job.state == 'claimed' and (job.owner == ctx.actor or may_override)
  return would_act and fence:sub(2) or ''
end

return Fences
