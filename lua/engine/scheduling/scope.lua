-- The scope of a claim: the projects that it may take jobs from. These are the projects that the claim names, or else
-- those that its caller has grants for. A scope can have 100,000 projects, so an ordinary claim must not list them.
--
-- The Redis key `subscription:grants <client ID> <event>` caches the digest of a principal's grants. `<event>` is the
-- principal's last event, which every change of a grant replaces.
local Auth = require('lib.auth')

local call = redis.call
local DIGEST_TTL_MS = '600000'
local Scope = { FEW = 16 }

-- Whether the scope has every project. The other functions are only for a scope that does not.
function Scope.is_all(ctx, spec)
  return ctx.has_wildcard and not spec.projects
end

-- Returns the scope's projects, or false if there are too many to list cheaply.
function Scope.few_projects(ctx, spec)
  if spec.projects then
    return #spec.projects <= Scope.FEW and spec.projects
  end
  return Auth.few_projects(ctx)
end

-- Returns the scope's projects, or false if there are too many for any script to list (see `Auth.projects`).
function Scope.projects(ctx, spec)
  return spec.projects or Auth.few_projects(ctx) or Auth.projects(ctx)
end

function Scope.has(ctx, spec, project)
  if not spec.projects then
    return Auth.granted(ctx, project)
  end
  if not ctx.named_projects then
    ctx.named_projects = {}
    for _, name in ipairs(spec.projects) do
      ctx.named_projects[name] = true
    end
  end
  return ctx.named_projects[project]
end

local function digest_of(projects)
  return redis.sha1hex(#projects .. '\t' .. table.concat(projects, '\t'))
end

local function digest_of_many_grants(ctx)
  local key = ctx.prefix .. 'subscription:grants ' .. ctx.actor .. ' ' .. call('HGET', ctx.principal_key, 'last_event')
  local digest = call('GET', key)
  if not digest then
    digest = digest_of(Auth.projects(ctx) or { key })
    call('SET', key, digest, 'PX', DIGEST_TTL_MS)
  end
  return digest
end

-- Returns a text that no scope with other projects has.
function Scope.digest(ctx, spec)
  if not ctx.scope_digest then
    local projects = spec.projects or Auth.few_projects(ctx)
    ctx.scope_digest = projects and digest_of(projects) or digest_of_many_grants(ctx)
  end
  return ctx.scope_digest
end

return Scope
