-- Authentication and grants. They are checked in the script that acts, so a revocation applies to the very next call.
local Limits = require('limits')
local Memo = require('lib.memo')
local TEXT = require('lib.codec').TEXT

local byte = string.byte
local call = redis.call
local TOKEN_BYTE = 0
local FEW_FIELDS = 15
-- A principal's hash has up to five fields besides its grants (see registry.lua).
local LISTED_FIELDS = Limits.listed_projects + 5
local PROJECT_OF = Memo.new(function(field)
  return field:match('^grant:(.*)') or false
end)
local Auth = {}

-- Whether the identity is a token: a NUL byte, the token's ID, a space and its digest.
function Auth.has_token(ctx)
  return byte(ctx.actor) == TOKEN_BYTE
end

local function is_unexpired(ctx, expires_at)
  return expires_at == '' or (tonumber(expires_at) or 0) > ctx.now
end

-- Returns the client ID that the caller's token belongs to, or false if the token is not valid. The comparison need not
-- take constant time: it compares hashes, so its timing does not reveal the secret.
local function token_owner(ctx)
  local id, digest = ctx.actor:match('^%z(%w+) (%x+)$')
  local state, stored_digest, expires_at, client_id =
    unpack(redis.pcall('HMGET', ctx.prefix .. 'token:' .. (id or ''), 'state', 'digest', 'expires_at', 'client_id'))
  return state == 'live' and stored_digest == digest and is_unexpired(ctx, expires_at) and client_id
end

-- Returns whether the caller is a live principal, and sets ctx.actor, ctx.conductor and ctx.has_wildcard. A script that
-- accepts only explicit grants can pass `likely_project`. This function then reads that project's grant instead of the
-- wildcard grant, and does not set ctx.has_wildcard.
function Auth.principal(ctx, likely_project)
  if byte(ctx.actor) == TOKEN_BYTE then
    ctx.actor = token_owner(ctx)
  end
  if not ctx.actor then
    return false
  end
  local key = ctx.prefix .. 'principal:' .. ctx.actor
  local fields = call('HMGET', key, 'state', 'conductor', likely_project and 'grant:' .. likely_project or 'grant:*')
  ctx.principal_key = key
  ctx.conductor = fields[2] == '1'
  if likely_project then
    ctx.granted_project = fields[3] and likely_project
  else
    ctx.has_wildcard = fields[3]
  end
  return fields[1] == 'live'
end

-- Returns 'live' if a call with this token would be accepted. Otherwise 'revoked', 'expired' or, while its principal is
-- disabled, 'blocked'.
function Auth.token_status(ctx, token_id)
  local state, expires_at, client_id =
    unpack(call('HMGET', ctx.prefix .. 'token:' .. token_id, 'state', 'expires_at', 'client_id'))
  if state ~= 'live' then
    return 'revoked'
  end
  if not is_unexpired(ctx, expires_at) then
    return 'expired'
  end
  return client_id and Auth.principal({ prefix = ctx.prefix, actor = client_id }) and 'live' or 'blocked'
end

-- Gives full rights to a caller with direct access to Redis. Returns false if the caller uses a token. Also reads the
-- key `guard_key`, if given. If the caller's Redis ACL denies that key, the script fails here, before any write.
function Auth.operator(ctx, guard_key)
  if Auth.has_token(ctx) then
    return false
  end
  if guard_key then
    call('EXISTS', ctx.prefix .. guard_key)
  end
  ctx.operator = true
  ctx.conductor = true
  ctx.has_wildcard = true
  return true
end

-- Whether the principal has an explicit grant for the project. The wildcard grant does not count.
function Auth.granted(ctx, project)
  -- The first granted project is cached in a field of its own. Most calls concern one project, and so need no table.
  if project and project == ctx.granted_project then
    return true
  end
  if ctx.grants and ctx.grants[project] ~= nil then
    return ctx.grants[project]
  end
  local granted = call('HEXISTS', ctx.principal_key, 'grant:' .. project) == 1
  if granted and not ctx.granted_project then
    ctx.granted_project = project
  else
    ctx.grants = ctx.grants or {}
    ctx.grants[project] = granted
  end
  return granted
end

-- Whether the caller may see the project's jobs.
function Auth.covers(ctx, project)
  return ctx.has_wildcard or Auth.granted(ctx, project)
end

local function projects_in(fields)
  -- `{ nil }` is an empty list with one slot preallocated.
  local projects = { nil }
  for n = 1, #fields do
    projects[#projects + 1] = PROJECT_OF[fields[n]] or nil
  end
  return projects
end

local function list_up_to(ctx, max_fields)
  local fields = call('HRANDFIELD', ctx.principal_key, TEXT[max_fields + 1])
  return #fields <= max_fields and projects_in(fields)
end

-- Returns the projects that the principal has grants for, or false if there are more than about Limits.listed_projects.
-- A script must then go through the entries of all projects, and check each with `Auth.granted`.
function Auth.projects(ctx)
  if ctx.projects == nil then
    ctx.projects = list_up_to(ctx, LISTED_FIELDS)
  end
  return ctx.projects
end

-- Like `projects`, but cheap enough for every claim: returns false for a principal with more than about ten grants.
function Auth.few_projects(ctx)
  if ctx.few_projects == nil then
    ctx.few_projects = list_up_to(ctx, FEW_FIELDS)
  end
  return ctx.few_projects
end

-- Like `projects`, for any number of grants. Only for a caller that has asked for the whole list.
function Auth.all_projects(ctx)
  return projects_in(call('HKEYS', ctx.principal_key))
end

return Auth
