-- Creates a job in an open batch for each line of an input, and records how far the input has been loaded. The caller
-- needs the rights of job_create. Lines are loaded strictly in order, and each of them once.
-- Flags:     none
-- Arguments: batch ID; the jobs' project, kind and options (see options.lua), which must name that batch; how many
--            lines come before those of this call; the digest of the input up to there;
--            per line: job ID, payload, and the digest of the input up to and including that line
-- Reply:     effect (such as 'written'); how many lines the batch has loaded; their digest; the error with which the
--            next line was rejected, or ''. A call that would leave a gap, or whose digest differs, loads nothing
-- Errors:    INVALID_ARGUMENT, DENIED, BATCH_NOT_FOUND, BATCH_CLOSED
-- Cost:      that of job_create
-- Retry:     runs again, and skips the lines that are loaded
local Batches = require('engine.store.batches')
local Creation = require('engine.creation.creation')
local Guards = require('entry.guards')
local Index = require('engine.lifecycle.index')
local Limits = require('limits')
local Options = require('engine.store.options')
local Script = require('entry.script')

local LEADING_ARGUMENTS = 6
local ARGUMENTS_PER_LINE = 3
local MAX_DIGEST_BYTES = 64

local function is_within_limits(args, first, encoded_options)
  local count = (#args - first + 1) / ARGUMENTS_PER_LINE
  if not Options.in_range(count, 0, Limits.chunk_jobs) or count * #encoded_options > Limits.chunk_options then
    return false
  end
  local bytes = 0
  for n = first, #args, ARGUMENTS_PER_LINE do
    bytes = bytes + #args[n + 1]
    if #args[n + 2] > MAX_DIGEST_BYTES then
      return false
    end
  end
  return bytes <= Limits.chunk_bytes
end

return Script.tool(
  Index.buffered(function(ctx, args, first)
    local batch_id, project, kind, encoded_options, position = unpack(args, first, first + LEADING_ARGUMENTS - 1)
    first = first + LEADING_ARGUMENTS
    position = tonumber(position)
    if not (Options.in_range(position, 0, math.huge) and is_within_limits(args, first, encoded_options)) then
      return nil, 'INVALID_ARGUMENT lines'
    end
    local batch, problem = Guards.read_managed_batch(ctx, batch_id)
    if not batch then
      return nil, problem
    end
    if batch.closed_at then
      return nil, 'BATCH_CLOSED'
    end

    -- Go to the first line that is not loaded yet. The argument before it is the digest of all lines before it.
    local n = first + (batch.loaded - position) * ARGUMENTS_PER_LINE
    local loaded = batch.loaded
    local continues = n >= first and (loaded == 0 or args[n - 1] == batch.digest)
    while continues and n <= #args do
      local effect, result = Creation.create(ctx, args[n], project, kind, args[n + 1], encoded_options)
      if not effect then
        problem = result
        break
      end
      loaded = loaded + 1
      n = n + ARGUMENTS_PER_LINE
    end
    if loaded == batch.loaded then
      -- Reply 'replayed', so that the client checks that the lines which an earlier call has loaded are durable.
      return { 'replayed', loaded, batch.digest or '', problem or '' }
    end
    Batches.set(batch, { loaded = loaded, digest = args[n - 1] })
    return { 'written', loaded, batch.digest, problem or '' }
  end),
  { bulk = true, creates = true }
)
