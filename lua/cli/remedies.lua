-- Shows the causes that keep a job waiting (see causes.lua), and the redis-cli commands that lift them.
local Calls = require('cli.calls')

local show = Calls.show
-- By the type of a cause: the command, which takes the cause's subject as its last argument.
local BY_CAUSE = {
  open_batch = 'close_batch',
  failed_job = 'retry',
  failed_batch = 'retry_batch',
  limit = 'remove_limit',
  rate = 'remove_rate',
  group_delay = 'run_now',
  group_stopping = 'run_now',
  kind_pause = 'resume',
  project_pause = 'resume_project',
  principal_pause = 'resume_principal',
  holder_pause = 'resume_holder',
}
-- The same for a cause that ends by itself, and the command that says more about it.
local DETAILS_BY_CAUSE = { parent_job = 'explain', parent_batch = 'batch' }
-- By a reason whose cause is the job itself: the command, which takes the job's ID.
local BY_REASON = { delayed = 'run_now', retrying = 'run_now', exhausted = 'retry' }
local IS_FAILED_PARENT = { failed_job = true, failed_batch = true, deleted_parent = true }
local Remedies = {}

-- Quotes an argument so that a shell and redis-cli both read it as text. They escape a single quote differently, so an
-- argument with one gets a placeholder.
local function quote(argument)
  if argument:find('^[%w_./:@+-]+$') then
    return argument
  end
  return argument:find("['\\]") and 'NAME' or "'" .. argument .. "'"
end

function Remedies.show_command(ctx, label, name, ...)
  local words = { 'FCALL', 'shampoo_' .. name, '1', quote(ctx.given_key) }
  for _, argument in ipairs({ ... }) do
    words[#words + 1] = quote(argument)
  end
  show(ctx, label, table.concat(words, ' '))
end

function Remedies.show(ctx, job, reasons, causes)
  local show_command = Remedies.show_command
  for _, cause in ipairs(causes) do
    local type, subject, text = unpack(cause)
    show(ctx, 'cause', text)
    if BY_CAUSE[type] then
      show_command(ctx, '  to lift it', BY_CAUSE[type], subject)
    elseif DETAILS_BY_CAUSE[type] then
      show_command(ctx, '  for details', DETAILS_BY_CAUSE[type], subject)
    elseif type == 'grant' then
      show_command(ctx, '  to lift it', 'grant', 'PRINCIPAL', subject)
    end
    if IS_FAILED_PARENT[type] then
      show_command(ctx, '  to run without its results', 'retry_ignoring_parents', job.id)
    end
  end
  for _, reason in ipairs(reasons) do
    if reason == 'profile_paused' then
      show_command(ctx, 'to lift it', 'resume_profile')
    elseif reason == 'delayed' and job.waiting_for then
      show_command(ctx, 'to lift it', 'send', job.id, job.waiting_for, 'JSON')
    elseif BY_REASON[reason] and not job.waiting_for_batch then
      show_command(ctx, 'to lift it', BY_REASON[reason], job.id)
    end
  end
end

return Remedies
