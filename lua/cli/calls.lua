-- What every redis-cli command needs: running the ordinary scripts, printing a line, and ending with an error.
local Text = require('cli.text')

-- By a script's whole error, or else by its code.
local HINTS = {
  JOB_NOT_FOUND = 'this profile has no job with that ID; give the full ID, not a prefix',
  BATCH_NOT_FOUND = 'this profile has no batch with that ID; find it with shampoo_batches',
  SCHEDULE_NOT_FOUND = 'the project has no such schedule, or it is damaged; see shampoo_schedules',
  UNKNOWN_PRINCIPAL = 'this profile has no principal with that name',
  UNKNOWN_LANE = 'this profile has no lane with that ID; give the full ID, not a prefix',
  JOB_ALREADY_TERMINAL = 'the job has already finished',
  JOB_CHANGED = 'the job has run or changed since that event; read it again with shampoo_job',
  JOB_NOT_RETRYABLE = 'the job is neither failed nor exhausted',
  JOB_NOT_CLAIMED = 'nobody holds the job',
  LEASE_EXPIRED = "the job's current claim has another fence; see who holds it with shampoo_job",
  PAUSED = 'run resume_profile first',
  UNIQUE_KEY_IN_USE = 'another job holds its unique key',
  LIMIT_REACHED = 'too many kinds are limited or paused, or the principal has too many grants',
  JOB_NOT_DELAYED = 'the job is neither delayed nor retrying, and its group is not delayed',
  QUOTA_EXCEEDED = 'the project has no room for the job; wait, or raise max_jobs or max_bytes',
  MESSAGE_REFUSED = "the job's wait for this message has timed out",
  ['JOB_ALREADY_TERMINAL exhausted'] = 'the job has no attempts left; retry it first',
  ['LIMIT_REACHED values'] = 'the job has too many values',
  ['LIMIT_REACHED values_bytes'] = "the job's values are too large",
  ['QUOTA_EXCEEDED values'] = 'Redis has no memory left for the message',
}
-- Unlike a hint, these follow the details of the script's error.
local ADVICE = { PARENT_FAILED = '; retry that parent first, or use shampoo_retry_ignoring_parents' }
local Calls = {}

function Calls.fail(message)
  error(message, 0)
end

function Calls.fail_on_cursor()
  Calls.fail('ERR FROM needs a cursor from a reply')
end

function Calls.show(ctx, label, value)
  if value and value ~= '' then
    table.insert(ctx.lines, Text.line(label .. ': ' .. value))
  end
end

-- Says how to get the next page, if there is a cursor. Unlike other lines, this one is never truncated.
function Calls.show_cursor(ctx, cursor)
  if cursor and cursor ~= '' then
    table.insert(ctx.lines, Text.whole_line('more: repeat with FROM ' .. cursor))
  end
end

-- Runs a script as the operator. Returns its reply, and the error code if that is a rejection.
function Calls.try(ctx, script, ...)
  local reply = script({ ctx.profile_key }, { ctx.actor, ctx.holder, '', '', '', ... })
  return reply, reply.err and reply.err:match('%S+')
end

-- Takes the results of `try`, and returns the fields of the reply. A rejection ends the command.
function Calls.check(reply, code)
  if code then
    local hint = HINTS[reply.err] or HINTS[code]
    Calls.fail(hint and code .. ' ' .. hint or reply.err .. (ADVICE[code] or ''))
  end
  return unpack(reply)
end

function Calls.run(ctx, script, ...)
  return Calls.check(Calls.try(ctx, script, ...))
end

-- Deletes a key that never exists, so that a command also works when Redis is out of memory. A full server rejects an
-- EVAL whose first write needs memory. DEL needs none, and after it every write is allowed.
function Calls.allow_writes(ctx)
  redis.call('DEL', ctx.prefix .. 'operators')
end

-- Runs a script that puts `subject` into `state`, and says so. Returns the second field of the reply.
function Calls.change(ctx, subject, state, ...)
  Calls.allow_writes(ctx)
  local effect, cursor = Calls.run(ctx, ...)
  Calls.show(ctx, subject, effect == 'unchanged' and 'already ' .. state or state)
  return cursor
end

return Calls
