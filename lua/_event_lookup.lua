-- The event of a number that a hash or another event tells; whoever edits a key may leave there what no number is.
local function is_number(text) return #text <= 18 and text:match('^%d+$') and true end

local function event_at(number)
  return is_number(number) and redis.call('XRANGE', key_history(), number .. '-0', number .. '-0')[1]
end
