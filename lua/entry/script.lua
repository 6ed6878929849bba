-- Wrappers for the steps that scripts share, such as authentication and the check for a retried call.
-- A typical script is `return Script.tool(function(ctx, <its arguments>) ... end)`.
--
-- The wrapped function returns its reply, or nil and an error: 'CODE' or 'CODE detail'. It must validate everything
-- before its first write, because Redis does not roll back. On a retry, ctx.replay is the result that the first call
-- stored. The reply of a script that writes starts with its effect: 'written', 'replayed' or 'unchanged'.
--
-- A call that fails stores no result, so its retry runs again. A script's header omits the errors that these wrappers
-- return: UNAUTHENTICATED and, for a script that writes, SCHEMA, PAUSED, EVICTING and REQUEST_ID_REUSED.
local Auth = require('lib.auth')
local Context = require('lib.context')
local Eviction = require('lib.eviction')
local Idempotency = require('lib.idempotency')
local reject = require('lib.codec').reject

local FIRST = Context.FIRST_ARGUMENT
local Script = {}

local function writer(authenticate, body, options)
  local run = options.bulk and body or function(ctx, args)
    return body(ctx, unpack(args, FIRST))
  end
  local project_position = options.project_argument and FIRST + options.project_argument - 1
  return function(keys, args)
    local ctx, mismatch = Context.open(keys, args, options.creates)
    if mismatch then
      return reject(mismatch)
    end
    if ctx.controls and ctx.controls.paused and not options.while_paused then
      return reject('PAUSED')
    end
    local refusal = options.creates and Eviction.check(ctx, keys)
    if not authenticate(ctx, project_position and args[project_position]) then
      return reject(refusal or 'UNAUTHENTICATED') -- a probe has no identity, and must see the refusal
    end
    local replay, reused = Idempotency.lookup(ctx, options.creates)
    if reused then
      return reject('REQUEST_ID_REUSED')
    end
    if replay then
      ctx.replay = replay
    elseif refusal then
      return reject(refusal)
    end
    local reply, problem = run(ctx, args, FIRST)
    if not reply then
      return reject(problem)
    end
    if options.creates and reply[1] == 'written' then
      Eviction.record_check(ctx, keys)
    end
    local is_profile_paused = ctx.controls and ctx.controls.paused
    if ctx.controls and not is_profile_paused then
      require('engine.scheduling.holders').remove_expired(ctx)
    end
    if ctx.steps_due and not is_profile_paused then
      require('engine.lifecycle.retention').step(ctx, ctx.steps_due)
    end
    return reply
  end
end

-- Wraps `body` as a script that writes on behalf of a principal. Options:
--   bulk               call `body(ctx, args, first)` instead of unpacking the arguments, which start at `args[first]`
--   creates            the script creates jobs or a lane, so a request ID that the caller chose is kept for a day.
--                      It is refused on a server that may evict what it creates
--   project_argument   the position of the argument that names a project. Authentication then reads the caller's grant
--                      for that project instead of the wildcard grant, which saves a command later
function Script.tool(body, options)
  return writer(Auth.principal, body, options or {})
end

-- Wraps `body` as a script that writes on behalf of an operator. Options, besides the `bulk` of `Script.tool`:
--   guard_key      a Redis key to read before any write, `operators` by default. An ACL can forbid the script by
--                  denying access to that key. The key is not read for a caller with a token
--   tokens         also accept a caller with a token; `body` must then check the principal's role and grants
--   while_paused   also run on a paused profile
function Script.operator(body, options)
  options = options or {}
  return writer(function(ctx)
    ctx.operator_action = true
    return Auth.operator(ctx, options.guard_key or 'operators') or options.tokens and Auth.principal(ctx)
  end, body, options)
end

-- Wraps `body` as a script that writes. The caller acts as an operator if the first argument is 'operator', and as a
-- principal otherwise. A caller with a token, such as the dashboard, may pass 'operator' too. That sets
-- ctx.operator_action, but the caller keeps the role and grants of the token's principal.
function Script.scoped(body, options)
  options = options or {}
  local function run(ctx, _, ...)
    return body(ctx, ...)
  end
  local as_operator = Script.operator(run, {
    guard_key = options.guard_key,
    creates = options.creates,
    while_paused = options.while_paused,
    tokens = true,
  })
  local as_principal = Script.tool(run, options)
  return function(keys, args)
    return (args[FIRST] == 'operator' and as_operator or as_principal)(keys, args)
  end
end

-- Wraps `body`, which changes the registry, so that a retry does not repeat the change. `body` returns 'written' or
-- 'unchanged', or nil and an error.
function Script.once(body)
  return function(ctx, ...)
    if ctx.replay then
      return { 'replayed', 1 }
    end
    local effect, problem = body(ctx, ...)
    -- Report 'unchanged' as 'replayed', so that the client still runs its durability check. An earlier call may have
    -- made this change, and that write may not be durable yet.
    if effect == 'unchanged' then
      return { 'replayed', 0 }
    end
    if effect == 'written' then
      Idempotency.store(ctx, '')
    end
    return effect and { effect, 1 }, problem
  end
end

-- Wraps `body` as a script with which an operator changes the registry of principals, quorums, tasks and tokens. See
-- `Script.once` for what `body` returns, and `Script.operator` for the options.
function Script.registry(body, options)
  return Script.operator(Script.once(body), options)
end

-- Like `Script.registry`, for a `body` that takes access away. It also runs on a paused profile, where reads still
-- work. The reply has a third item, which is 1 if the profile is paused, or else 0.
function Script.revocation(body, options)
  local run = Script.once(body)
  return Script.operator(function(ctx, ...)
    local reply, problem = run(ctx, ...)
    return reply and { reply[1], reply[2], ctx.controls and ctx.controls.paused and 1 or 0 }, problem
  end, { while_paused = true, tokens = options and options.tokens })
end

-- Wraps `body` as a read-only script. The script's first argument is 'operator' to read as an operator, or '' to read
-- as a principal. A caller with a token always reads as its principal. `body` gets the remaining arguments.
function Script.query(body)
  return function(keys, args)
    local ctx = Context.open(keys, args)
    local authenticated = args[FIRST] == 'operator' and Auth.operator(ctx) or Auth.principal(ctx)
    if not authenticated then
      return reject('UNAUTHENTICATED')
    end
    local reply, problem = body(ctx, unpack(args, FIRST + 1))
    return reply or reject(problem)
  end
end

return Script
