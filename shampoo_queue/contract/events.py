"""The events in the history and their fields."""

from collections.abc import Mapping
from typing import Any

from shampoo_queue.contract.results import EventEntry

# Event fields that history queries leave out of their results. `prev` is the entity's previous event, `growth` is the
# change in a job's size in bytes, and `due_at` is the end of a job's delay.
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
    "job.saved": ("project", "reason"),
    "job.message_sent": ("project", "reason"),
    "job.values_dropped": ("project",),
    "kind.limited": ("from", "to"),
    "kind.rate_limited": ("from", "to"),
    "kind.paused": (),
    "kind.resumed": (),
    "project.limited": ("from", "to", "reason"),
    "project.drained": (),
    "project.resumed": (),
    "holder.drained": (),
    "holder.resumed": (),
    "holder.expired": (),
    "principal.drained": (),
    "principal.resumed": (),
    "profile.paused": (),
    "profile.resumed": (),
    "profile.set": ("from", "to", "reason"),
    "profile.repaired": ("reason",),
    "profile.scheduled": ("project", "to", "reason"),
    "profile.unscheduled": ("project", "reason"),
    "profile.schedule_paused": ("project", "reason"),
    "profile.schedule_resumed": ("project", "reason"),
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

# Labels for events whose names would mislead. This table is keyed by the event's name and its `to` field, and is tried
# first. `_LABELS` is keyed by the name alone.
_LABELS_BY_OUTCOME = {
    ("lane.reviewed", "pending"): "lane submitted for review",
    ("lane.reviewed", "approved"): "lane approved",
    ("lane.reviewed", "changes_requested"): "changes requested",
    ("lane.merged", "conflicted"): "merge conflict",
    ("lane.merged", "skipped"): "merge skipped",
    ("kind.limited", ""): "concurrency limit removed",
    ("kind.rate_limited", ""): "rate limit removed",
    ("project.limited", ""): "quota removed",
    ("profile.set", ""): "setting reset",
    ("principal.conductor_set", "0"): "conductor role removed",
}
_LABELS = {
    "job.reclaimed": "expired lease taken over",
    "job.requeued": "job retried",
    "job.expedited": "job made due now",
    "job.saved": "value saved",
    "job.message_sent": "message sent",
    "job.values_dropped": "values dropped",
    "kind.limited": "concurrency limit set",
    "kind.rate_limited": "rate limit set",
    "project.limited": "quota set",
    "holder.expired": "pause of holder expired",
    "profile.set": "setting changed",
    "profile.scheduled": "schedule set",
    "profile.unscheduled": "schedule removed",
    "profile.schedule_paused": "schedule paused",
    "profile.schedule_resumed": "schedule resumed",
    "profile.group_resumed": "group delay ended",
    "principal.granted": "grant added",
    "principal.revoked": "grant revoked",
    "principal.conductor_set": "conductor role given",
}


def label_event(event: Mapping[str, Any]) -> str:
    """Say what happened, for people. The name alone cannot: ``lane.merged`` also records a conflict, for example."""
    name: str = event["event"]
    if event.get("cancelled"):
        return "job cancelled"
    label = _LABELS_BY_OUTCOME.get((name, event.get("to", ""))) or _LABELS.get(name)
    return label or name.replace(".", " ").replace("_", " ")
