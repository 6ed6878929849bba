-- Many moves in one script. Each has a request id of its own, one of as many as there are moves, of which the call
-- carries the last. The places in the index change together, once for each pair of project and kind, and the events are
-- one run.
in_runs = true
local stem, last_number = request_id:match('^(.-)(%d+)$')
local known, lines, kept_lines = {}, {}, 0
local forgotten = ' ' .. whole(now + REPLAY_LIBRARY) .. ' '

-- Go on as the nth of so many moves.
local function as_move(n, of) request_id = stem .. whole(last_number - of + n) end

-- Read what is remembered of each of so many moves, by its request id; or give a refusal, when it is of a later call.
local function recall_each(of)
  local kept = redis.call('GET', key_replay(slot, client_id))
  if not kept then return end
  -- What stands there is of one call, and nothing to a later one; but a last line may close one that left nothing else.
  local closed = kept:sub(-4) == ' ! \n'
  if not closed and tonumber(kept:match('^%S+%.(%d+) ') or math.huge) <= last_number - of then return end
  for line, id, forgotten_at, digest, answer in kept:gmatch('((%S+) (%d+) (%S+) (%S*)\n)') do
    local number = tonumber(id:match('%.(%d+)$'))
    local over = digest == '!' and number > last_number - of
    if over or number > tonumber(last_number) then return refuse('REQUEST_ID_REUSED') end
    if number > last_number - of and tonumber(forgotten_at) > now then
      known[id] = answer
      lines[#lines + 1] = line
    end
  end
  kept_lines = #lines
end

local function remember_move(digest, answer)
  lines[#lines + 1] = request_id .. forgotten .. digest .. ' ' .. answer .. '\n'
end

local function keep_answers()
  if #lines > kept_lines then redis.call('SET', key_replay(slot, client_id), table.concat(lines), 'PX', whole(REPLAY_LIBRARY)) end
end

local pairs_of, pairs_in_order = {}, {}

local function pair_of(project, kind)
  local kinds = pairs_of[project]
  if not kinds then
    kinds = {}
    pairs_of[project] = kinds
  end
  if not kinds[kind] then
    kinds[kind] = { project = project, kind = kind, put = {}, out = {}, soon = 0 }
    pairs_in_order[#pairs_in_order + 1] = kinds[kind]
  end
  return kinds[kind]
end

-- Note that a job, by its entry, is to be claimable from `at` on, or not at all when that is nil.
local function let_stand(member, project, kind, at)
  local pair = pair_of(project, kind)
  if not at then
    pair.out[#pair.out + 1] = member
    return
  end
  pair.put[#pair.put + 1] = whole(at)
  pair.put[#pair.put + 1] = member
  if at <= now + WAIT_LOOK then pair.soon = pair.soon + 1 end
end

-- Give the pairs noted so far, and begin anew.
local function gathered()
  local found = pairs_in_order
  pairs_of, pairs_in_order = {}, {}
  return found
end

-- Write what was noted of a pair; give how many may be claimed soon, and its earliest entry then with its instant.
local function place_all(pair)
  local index = key_ready(pair.project, pair.kind)
  local was = earliest(index)
  if pair.out[1] then redis.call('ZREM', index, unpack(pair.out)) end
  if pair.put[1] then redis.call('ZADD', index, unpack(pair.put)) end
  local is = earliest(index)
  carry_up(pair.project, pair.kind, was[1], was[2], is[1], is[2])
  return pair.soon, is[1], is[2]
end

-- The first error that is the whole call's: a right that the Redis user lacks, or an index that cannot be written. What
-- other moves have come to is written all the same.
local call_failed

local function safely(write, ...)
  local made, first, second, third = pcall(write, ...)
  if made then return first, second, third end
  call_failed = call_failed or (type(first) == 'table' and first or { err = tostring(first) })
end

-- Write once what the profile keeps of all the events so far, under whatever has failed.
local function end_run()
  if not run[1] then return end
  close_run()
  keep_profile()
end

local function is_forbidden(err)
  return err:find('NOPERM', 1, true) or err:find('ACL failure', 1, true) or err:find("executing the script can't", 1, true)
end

-- Make moves, each from so many arguments from the first on; an error that one meets is its answer, and the others go on.
local function make_each(move, first, size, of)
  local answers = {}
  for at = first, #ARGV, size do
    as_move(#answers + 1, of)
    local made, answer = pcall(move, unpack(ARGV, at, at + size - 1))
    if not made then
      local err = type(answer) == 'table' and answer.err or tostring(answer)
      if is_forbidden(err) then call_failed = call_failed or { err = err } end
      answer = 'INTERNAL ' .. err
    end
    answers[#answers + 1] = answer
  end
  return answers
end
