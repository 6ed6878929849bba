-- Lets optional features react when a job ends. Only `extended` jobs get here, so plain jobs pay nothing.
local Hooks = {}

-- Runs after a job has become 'completed', 'failed', 'exhausted' or 'damaged'. A job can end more than once: an
-- exhausted one can still be completed or cancelled. A damaged job may have no fields but `id` and `key`.
function Hooks.job_ended(_ctx, _job, _status)
end

return Hooks
