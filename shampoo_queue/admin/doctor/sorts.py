"""Which checks each family of keys has, by its keys and by the members of its keys."""

from __future__ import annotations

from shampoo_queue.admin.doctor.counts import check_backlog_field
from shampoo_queue.admin.doctor.entities import (
    FAMILY_OF,
    HELD,
    INDEXES,
    check_carried,
    check_drained_field,
    check_flags,
    check_held,
    check_joined,
    check_kind,
    check_lane,
    check_lanes_entry,
    check_listed,
    check_quorum,
    check_quotas,
    check_registered,
    check_token,
    check_turn,
)
from shampoo_queue.admin.doctor.jobs import check_above, check_entry, check_job, check_payload, check_shown, check_top
from shampoo_queue.admin.doctor.looking import Check

_OF_JOBS = ("ready", "exhausted", "running", "damaged", "jobs_of")
_ABOVE = ("kinds", "projects_of", "projects")
_FIELDS = ("joined", "limits", "drained", "turns", "backlog", "checkpoint")


def of_profile() -> list[Check]:
    """Give the checks of the profile's flags."""
    return [check_flags(), check_quotas(None)]


def of_key(family: str, parts: list[str]) -> list[Check]:
    """Give the checks of one key."""
    name = parts[0] if parts else ""
    checks: list[Check] = []
    if family == "job":
        return [check_job(name)]
    if family == "payload":
        return [check_payload(name)]
    if family == "ready":
        return [check_above(*parts)]
    if family == "kinds":
        return [check_top(name)]
    if family == "lane":
        return [check_lane(name)]
    if family in INDEXES:
        checks.append(check_registered(family, name))
    if family in HELD:
        checks.append(check_held(family, name))
    checks += [check_quorum(name)] if family == "quorum" else []
    checks += [check_token(name)] if family == "token" else []
    checks += [check_kind(name)] if family == "kind" else []
    checks += [check_quotas(name)] if family == "project" else []
    return checks


def has_members(family: str) -> bool:
    """Tell whether the members of a key are held against what they name."""
    return family in (*_OF_JOBS, *_ABOVE, *_FIELDS, *FAMILY_OF, "lanes", "carried")


def of_member(family: str, parts: list[str], member: str) -> list[Check]:
    """Give the checks of one member of a key."""
    if family in _OF_JOBS:
        return [check_entry(family, parts, member)]
    if family in _ABOVE:
        return [check_shown(family, parts, member)]
    if family in FAMILY_OF:
        return [check_listed(family, member)]
    if family == "lanes":
        return [check_lanes_entry(parts, member)]
    if family == "joined":
        return [check_joined(parts[0], member)]
    by_field = {"limits": check_kind, "drained": check_drained_field, "turns": check_turn}
    by_field |= {"backlog": check_backlog_field, "checkpoint": check_carried, "carried": check_carried}
    return [by_field[family](member)]
