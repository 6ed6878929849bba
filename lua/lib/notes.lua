-- A lane's notes: the list `notes:<lane ID>`, oldest first. A note's number is its position, from 1.
--
-- An entry is `<time>\n<author>\n<key>\n<text>`. Only the text can contain a line break. The key is an optional
-- deduplication key that the author chooses.
local Auth = require('lib.auth')
local Lanes = require('lib.lanes')
local Limits = require('limits')
local int = require('lib.codec').int

local call = redis.call
-- How many notes one LRANGE reads. This many notes of the maximum size fill about one page (Limits.note_page bytes).
local CHUNK = 8
local Notes = { TTL_MS = int(Limits.keep_notes_seconds * 1000) }

local function list_key(ctx, lane_id)
  return ctx.prefix .. 'notes:' .. lane_id
end

function Notes.count(ctx, lane_id)
  return call('LLEN', list_key(ctx, lane_id))
end

-- Whether the caller may add notes to the lane.
function Notes.may_write(ctx, lane)
  return Auth.granted(ctx, lane.project) and (ctx.conductor or Lanes.joined(ctx, lane.quorum_id))
end

-- Whether the lane has no room for a note by this caller. The limit is lower for participants, so that they cannot
-- use up the room that a conductor needs.
function Notes.is_full(ctx, lane_id)
  return Notes.count(ctx, lane_id) >= (ctx.conductor and Limits.notes or Limits.participant_notes)
end

-- Returns the number of the note with this deduplication key, if there is one.
function Notes.find(ctx, lane_id, key)
  for number, entry in ipairs(call('LRANGE', list_key(ctx, lane_id), '0', int(Limits.notes - 1))) do
    if entry:match('^%d+\n[^\n]*\n([^\n]*)\n') == key then
      return number
    end
  end
end

-- Returns the entries that follow note number `after`, as many as fit in a page.
function Notes.page(ctx, lane_id, after)
  local entries = {}
  local bytes = 0
  for first = after, Limits.notes - 1, CHUNK do
    local chunk = call('LRANGE', list_key(ctx, lane_id), int(first), int(first + CHUNK - 1))
    for _, entry in ipairs(chunk) do
      bytes = bytes + #entry
      if bytes > Limits.note_page then
        return entries
      end
      entries[#entries + 1] = entry
    end
    if #chunk < CHUNK then
      break
    end
  end
  return entries
end

-- Whether the lane's notes are meant to expire.
function Notes.has_ended(lane)
  return lane.merge_state == 'merged' or lane.state == 'failed' or lane.state == 'cancelled'
end

-- Sets the TTL on the notes of a lane that has ended.
function Notes.expire(ctx, lane_id)
  call('PEXPIRE', list_key(ctx, lane_id), Notes.TTL_MS)
end

-- Adds a note by the caller, and returns its number.
function Notes.append(ctx, lane, key, text)
  local number = call('RPUSH', list_key(ctx, lane.id), table.concat({ ctx.now_text, ctx.actor, key, text }, '\n'))
  -- Set the TTL if this note created the list after the lane ended. An older list got its TTL when the lane ended.
  if number == 1 and Notes.has_ended(lane) then
    Notes.expire(ctx, lane.id)
  end
  return number
end

return Notes
