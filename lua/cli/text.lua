-- Text to and from a terminal.
local MAX_LINE_BYTES = 300
local UTF8_SEQUENCES =
  { '[\194-\223][\128-\191]', '[\224-\239][\128-\191][\128-\191]', '[\240-\244][\128-\191][\128-\191][\128-\191]' }
local Text = {}

-- Whether `text` is 1 to `limit` characters of UTF-8, without control characters.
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

-- Returns a status reply, which redis-cli prints unquoted. Job data must not be able to send terminal escapes.
function Text.line(text)
  if #text > MAX_LINE_BYTES then
    text = text:sub(1, MAX_LINE_BYTES):gsub('[\192-\255][\128-\191]*$', '') .. '...'
  end
  return redis.status_reply((text:gsub('%c', ' '):gsub('\194[\128-\159]', ' ')))
end

return Text
