-- What the stages of upgrade_step.lua share.
--
-- A stage is a function of `ctx` and a cursor, which is '0' at first. It returns the next cursor, or '0' at the end,
-- how many entries it has checked, and how many of them it has changed. Repeating it must be harmless.
local Stages = { PAGE_SIZE = 500 }

-- Returns a stage that scans the profile's keys. `convert` gets each key and its family, and counts its changes.
function Stages.for_each_key(convert)
  return function(ctx, cursor)
    local page = redis.call('SCAN', cursor, 'MATCH', ctx.prefix .. '*', 'COUNT', Stages.PAGE_SIZE)
    local changed = 0
    for _, key in ipairs(page[2]) do
      changed = changed + (convert(ctx, key, key:match('^([%a_]+):', #ctx.prefix + 1)) or 0)
    end
    return page[1], #page[2], changed
  end
end

return Stages
