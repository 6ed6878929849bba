-- Finds out whether the results of a batch are whole. A reader pairs them with its inputs by position, so a missing
-- result would shift all the later ones.
--
-- A kind of job that never has a result, such as a notification, leaves no gap. So the batch's `result_kinds` has a
-- line for each kind that has completed: `+<kind>` if that was with a result, and `-<kind>` if without. A completed job
-- stays completed, so no retry, cancellation or deletion takes a line or a gap back.
local Batches = require('engine.store.batches')

-- Once `result_kinds` is this long, all further kinds share the line of OTHER_KINDS, which is no kind's name.
local MAX_BYTES = 16384
local OTHER_KINDS = ''
local ResultGaps = {}

local function has_line(lines, sign, kind)
  return lines:find('\n' .. sign .. kind .. '\n', 1, true)
end

-- Returns the fields of the batch that change if a job of this kind completes. Usually there are none.
local function list_changes(batch, kind, has_result)
  local lines = batch.result_kinds or '\n'
  local sign, opposite = has_result and '+' or '-', has_result and '-' or '+'
  if batch.gap or has_line(lines, sign, kind) then
    return nil
  end
  if has_line(lines, opposite, kind) then
    return { gap = 'uneven', result_kinds = false }
  end
  if #lines >= MAX_BYTES and kind ~= OTHER_KINDS then
    return list_changes(batch, OTHER_KINDS, has_result)
  end
  return { result_kinds = lines .. sign .. kind .. '\n' }
end

-- Records that a job of this kind has completed. Returns whether that has changed the batch.
function ResultGaps.note_completed(batch, kind, has_result)
  local changes = list_changes(batch, kind, has_result)
  if changes then
    Batches.set(batch, changes)
  end
  return changes ~= nil
end

-- Whether `note_completed` would change nothing.
function ResultGaps.has_noted(batch, kind, has_result)
  return not list_changes(batch, kind, has_result)
end

-- Records that the batch has skipped the duplicate of a job outside it, whose result it will not have.
function ResultGaps.note_duplicate(batch)
  if not batch.gap then
    Batches.set(batch, { gap = 'duplicate', result_kinds = false })
  end
end

-- Returns why the results are not whole: 'open', 'running', 'failed', 'duplicate' or 'uneven'. Otherwise false.
function ResultGaps.find(batch)
  return batch.status ~= 'completed' and batch.status or batch.gap
end

return ResultGaps
