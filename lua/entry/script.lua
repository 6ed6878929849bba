-- The steps that every script starts with. A script is `return Script.tool(function(ctx, <its arguments>) ... end)`.
--
-- The function returns its reply, or nil and an error: 'CODE' or 'CODE detail'. Redis does not roll back, so it must
-- validate everything before its first write. On a retry, ctx.replay is the result that the first call stored.
-- The reply of a script that writes starts with its effect: 'written', 'replayed' or 'unchanged'.
local Auth = require('lib.auth')
local Context = require('lib.context')
local Idempotency = require('lib.idempotency')
local reject = require('lib.codec').reject

local FIRST = Context.FIRST_ARGUMENT
local Script = {}

local function writer(authenticate, body, options)
  local run = options.batch and body or function(ctx, args)
    return body(ctx, unpack(args, FIRST))
  end
  local project_position = options.project_argument and FIRST + options.project_argument - 1
  return function(keys, args)
    local ctx, mismatch = Context.open(keys, args)
    if mismatch then
      return reject(mismatch)
    end
    if ctx.controls and ctx.controls.paused and not options.while_paused then
      return reject('PAUSED')
    end
    if not authenticate(ctx, project_position and args[project_position]) then
      return reject('UNAUTHENTICATED')
    end
    local replay, reused = Idempotency.lookup(ctx)
    if reused then
      return reject('REQUEST_ID_REUSED')
    end
    if replay then
      ctx.replay = replay
    end
    local reply, problem = run(ctx, args, FIRST)
    if not reply then
      return reject(problem)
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

-- A write by a principal. Options:
--   batch              the function gets the argument list and the index of its first argument
--   project_argument   the position of an argument that names the project whose explicit grant will be needed
function Script.tool(body, options)
  return writer(Auth.principal, body, options or {})
end

-- A write by an operator. Options, besides `batch`:
--   guard_key      the key through which an ACL allows the script; `operators` by default
--   tokens         also accept a token; the function must then check the principal's role and grants
--   while_paused   also run on a paused profile
function Script.operator(body, options)
  options = options or {}
  return writer(function(ctx)
    ctx.operator_action = true
    return Auth.operator(ctx, options.guard_key or 'operators') or options.tokens and Auth.principal(ctx)
  end, body, options)
end

-- A write by an operator or a principal. The first argument selects which, as for `query`.
-- A token that selects 'operator', as the dashboard does, gets ctx.operator_action but only its principal's role.
function Script.scoped(body, guard_key)
  local function run(ctx, _, ...)
    return body(ctx, ...)
  end
  local as_operator = Script.operator(run, { guard_key = guard_key, tokens = true })
  local as_principal = Script.tool(run)
  return function(keys, args)
    return (args[FIRST] == 'operator' and as_operator or as_principal)(keys, args)
  end
end

-- Makes a change to the registry safe to retry. `body` returns an effect, or nil and an error.
function Script.once(body)
  return function(ctx, ...)
    if ctx.replay then
      return { 'replayed', 1 }
    end
    local effect, problem = body(ctx, ...)
    -- The earlier call that made this change may not be durable yet. 'replayed' makes the client wait for it.
    if effect == 'unchanged' then
      return { 'replayed', 0 }
    end
    if effect == 'written' then
      Idempotency.store(ctx, '')
    end
    return effect and { effect, 1 }, problem
  end
end

-- An operator's change to the registry. `body` is as for `once`, and the options as for `operator`.
function Script.registry(body, options)
  return Script.operator(Script.once(body), options)
end

-- A read. Its first argument, which the function does not get, is 'operator', or '' for a principal.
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
