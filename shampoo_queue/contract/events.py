"""The events in the history and their fields."""

from shampoo_queue.contract.results import EventEntry

# For checks and metrics: the entity's previous event, the change in a job's size in bytes, and the end of its delay.
INTERNAL_FIELDS = ("prev", "growth", "due_at")
EVENT_FIELDS = (
    *(field.alias or name for name, field in EventEntry.model_fields.items() if name != "id"),
    *INTERNAL_FIELDS,
)

# The fields that each event always has, even when empty, in addition to event, entity_id, actor and at.
# Other fields are omitted when empty.
FIELDS_BY_EVENT: dict[str, tuple[str, ...]] = {
    "job.created": ("project", "to"),
    "job.claimed": ("project", "from", "to", "attempts", "fence"),
    "job.reclaimed": ("project", "reason"),
    "job.completed": ("project", "from", "to", "attempts", "fence"),
    "job.failed": ("project", "from", "to", "attempts"),
    "job.released": ("project", "from", "to", "attempts", "fence"),
    "job.deferred": ("project", "from", "to", "attempts", "fence"),
    "job.requeued": ("project", "from", "to", "attempts", "fence"),
    "job.expedited": ("project", "from", "to", "attempts"),
    "kind.limited": ("from", "to"),
    "kind.rate_limited": ("from", "to"),
    "kind.paused": (),
    "kind.resumed": (),
    "project.limited": ("from", "to", "reason"),
    "project.drained": (),
    "project.resumed": (),
    "holder.drained": (),
    "holder.resumed": (),
    "principal.drained": (),
    "principal.resumed": (),
    "profile.paused": (),
    "profile.resumed": (),
    "profile.set": ("from", "to", "reason"),
    "profile.repaired": ("reason",),
    "profile.scheduled": ("project", "to", "reason"),
    "profile.unscheduled": ("project", "reason"),
    "profile.group_resumed": ("project", "group", "reason"),
    "lane.created": ("project", "to"),
    "lane.state_changed": ("project", "from", "to"),
    "lane.reviewed": ("project", "from", "to"),
    "lane.merged": ("project", "from", "to"),
    "principal.added": ("to",),
    "principal.granted": ("project",),
    "principal.revoked": ("project",),
    "principal.conductor_set": ("from", "to"),
    "principal.disabled": ("from", "to"),
    "principal.enabled": ("from", "to"),
    "quorum.opened": ("project", "to"),
    "quorum.closed": ("project", "from", "to"),
    "quorum.participant_added": ("project", "reason"),
    "quorum.participant_removed": ("project", "reason"),
    "task.added": ("to",),
    "task.closed": ("from", "to"),
    "token.issued": ("to", "reason"),
    "token.replaced": ("from", "to", "reason"),
    "token.revoked": ("from", "to", "reason"),
}
