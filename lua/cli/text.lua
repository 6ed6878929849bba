-- Validates the text that a redis-cli user types, and formats text for their terminal.
local MAX_LINE_BYTES = 300
local UTF8_SEQUENCES =
  { '[\194-\223][\128-\191]', '[\224-\239][\128-\191][\128-\191]', '[\240-\244][\128-\191][\128-\191][\128-\191]' }
local Text = {}

-- Whether `text` is 1 to `limit` characters of UTF-8, without ASCII control characters.
function Text.is_printable(text, limit)
  for _, sequence in ipairs(UTF8_SEQUENCES) do
    text = text:gsub(sequence, '.')
  end
  return #text <= limit and text:find('^[ -~]+$')
end

function Text.relative_time(ctx, at)
  local seconds = math.abs(at - ctx.now) / 1000
  local span = string.format('%d:%02d:%02d', seconds / 3600, seconds / 60 % 60, seconds % 60)
  return tonumber(at) > ctx.now and 'in ' .. span or span .. ' ago'
end

-- Says what a job of views.lua waits for, if that is a message or a batch.
function Text.describe_wait(ctx, job)
  if job.waiting_for then
    local others = job.also_waiting_for and ', ' .. job.also_waiting_for:gsub('\n', ', ') or ''
    return 'waits for ' .. job.waiting_for .. others .. ' since ' .. Text.relative_time(ctx, job.waiting_since)
  end
  return job.waiting_for_batch and 'waits for batch ' .. job.waiting_for_batch
end

-- Marks the start of a longer text as such. Drops its last character, if the cut may have split that.
function Text.mark_cut(start)
  return start:gsub('[\192-\255][\128-\191]*$', '') .. '...'
end

-- Returns `text` as a status reply, which redis-cli prints unquoted. Replaces control characters with spaces, so that
-- job data cannot send escape sequences to the terminal.
function Text.whole_line(text)
  return redis.status_reply((text:gsub('%c', ' '):gsub('\194[\128-\159]', ' ')))
end

-- Like `whole_line`, but truncates long text.
function Text.line(text)
  return Text.whole_line(#text > MAX_LINE_BYTES and Text.mark_cut(text:sub(1, MAX_LINE_BYTES)) or text)
end

return Text
