"""Choose the checks for each key and index entry. The checks themselves are in lua/engine/doctor/checks.lua."""

from collections.abc import Iterator

from shampoo_queue.admin.checks.check_records import check_has_history
from shampoo_queue.admin.checks.reads import Entity, key, split_key
from shampoo_queue.admin.checks.replay import FAMILIES
from shampoo_queue.admin.checks.scan import IndexCheck, Scanner, expected_type

# The key families that must have a TTL. Their contents are not checked, because losing such a key changes no job or
# lane.
_TEMPORARY = (
    *("replay", "maintenance", "heartbeats", "workers", "turn", "group_stopping", "rates"),
    *("subscription", "kind_subscribers", "project_subscribers", "idle", "waiting", "waiter", "wake", "sleepers"),
    *("customer_claims", "rate_markers"),
)
_JOB_INDEXES = ("blocked", "ready", "delayed", "retrying", "leases", "last_leases", "expired", "exhausted", "failed")
# Maps an index to the type of record that it lists. For example, the members of the `failed` index are job IDs.
_MEMBER_FAMILIES = {
    **dict.fromkeys((*_JOB_INDEXES, "grouped", "group_leases", "group_slots", "damaged", "jobs_of"), "job"),
    **dict.fromkeys(("finished", "held", "readers", "deadlines", "inbox"), "job"),
    **{f"{family}s": family for family in ("job", "lane", "principal", "quorum", "task", "token")},
    "joined": "quorum",
    "newest": "quorum",
    "limits": "kind",
    "rate_limits": "kind",
}
_OTHER_INDEXES = ("queues", "kinds", "rotation", "running", "group_kinds", "drained", "schedules", "unique")
_INDEXES = (*_MEMBER_FAMILIES, *_OTHER_INDEXES, "logs", "log_sizes", "batch_jobs", "batches", "batch_times")


def scan_keys(scanner: Scanner) -> bool:
    """Check the names, types and TTLs of a page of keys."""
    checks = []
    for name in scanner.next_keys():
        family, _ = split_key(name)
        if family:
            lifetime = "temporary" if family in _TEMPORARY else "permanent"
            if family == "notes":
                # Skip the TTL check here, because notes have a TTL only once their lane has ended.
                lifetime = ""
            checks.append(IndexCheck(("key", name, expected_type(name), lifetime)))
        else:
            advice = "rename it out of the profile's prefix, or UNLINK it"
            scanner.report_damage("unknown_key", name, "is not part of the storage layout", advice=advice)
    scanner.check_indexes(checks)
    return scanner.has_more_keys


def scan_indexes(scanner: Scanner) -> bool:
    """Check a page of keys, or a page of entries from the indexes among them."""
    state = scanner.state
    if state.member_cursors:
        scanner.check_indexes(_entry_check(index, member) for index, member in scanner.next_members())
    elif scanner.has_more_keys:
        keys = {name: split_key(name) for name in scanner.next_keys()}
        records = (Entity(family, *parts) for family, parts in keys.values() if parts and family in FAMILIES)
        scanner.run(check_has_history(scanner, entity) for entity in records)
        scanner.check_indexes(check for family, parts in keys.values() for check in _key_checks(family, *parts))
        state.member_cursors = {name: "0" for name, (family, _) in keys.items() if family in _INDEXES}
    else:
        scanner.check_indexes([IndexCheck(("profile",))])
        state.inconclusive += scanner.server_id() != state.server_id
        return False
    return True


def scan_batches(scanner: Scanner) -> bool:
    """Compare the total and status of a page of batches with their sets of jobs.

    This stage must follow that of the indexes. Otherwise a repair could end a batch whose lost entries for pending jobs
    are yet to be restored.
    """
    state = scanner.state
    if not state.member_cursors:
        state.member_cursors = {key("batches", "all", "*"): "0"}
    scanner.check_indexes(IndexCheck(("batch_counts", batch_id)) for _, batch_id in scanner.next_members())
    return bool(state.member_cursors)


def _key_checks(family: str, *parts: str) -> Iterator[IndexCheck]:
    if parts and family in FAMILIES:
        yield IndexCheck(("record", family, *parts), Entity(family, *parts).key)
        if family == "job":
            yield IndexCheck(("listed_job", *parts), Entity(family, *parts).key)
    elif family in ("payload", "errors", "result", "values"):
        yield IndexCheck(("job_data", family, *parts), Entity("job", *parts).key)
    elif family in ("batch", "batch_fill", "batch_named"):
        yield IndexCheck((family, *parts))
    elif family == "notes":
        yield IndexCheck(("notes", *parts), Entity("lane", *parts).key)
    elif family == "log":
        yield IndexCheck(("log", *parts), Entity("job", *parts).key)
    elif family == "log_sizes":
        yield IndexCheck(("log_total", *parts))
    elif family == "schedule":
        yield IndexCheck(("schedule", key(family, *parts).removeprefix("schedule:")))
    elif family == "grouped":
        yield IndexCheck(("group", *parts))
    elif family == "running":
        yield IndexCheck(("running_total", *parts))
    elif family in _JOB_INDEXES:
        yield IndexCheck(("queue", *parts))


def _entry_check(index: str, member: str) -> IndexCheck:
    family, parts = split_key(index)
    match family, parts:
        case "ready", [project, kind] if member.startswith("@"):
            return IndexCheck(("group", project, kind, member[1:]))
        case "group_kinds", [project, group]:
            return IndexCheck(("group", project, member, group))
        case "unique", [project, kind]:
            return IndexCheck(("unique", project, kind, member))
        case "kinds", [project]:
            return IndexCheck(("queue", project, member))
        case "rotation" | "running", [kind] if member == "*":
            return IndexCheck(("running_total", kind))
        case "rotation" | "running", [kind]:
            return IndexCheck(("queue", member, kind))
        case "log_sizes", [project] if member == "*":
            return IndexCheck(("log_total", project))
        case "logs" | "log_sizes", [project]:
            return IndexCheck(("listed_log", project, member), Entity("job", member).key)
        case "batch_jobs", [batch_id, job_set]:
            return IndexCheck(("counted_job", batch_id, job_set, member), Entity("job", member).key)
        case "batches" | "batch_times", _:
            return IndexCheck(("listed_batch", index, member))
        case "schedules", _:
            return IndexCheck(("schedule", member))
        case "queues", _:
            return IndexCheck(("listed_queue", member))
        case "drained", _:
            target, _, name = member.partition(":")
            if target in ("principal", "project"):
                entity = Entity(target, name)
            else:
                entity = Entity("project", member)
        case _:
            entity = Entity(_MEMBER_FAMILIES[family], member)
    request = ("entry", *entity, index, expected_type(index), member)
    if family in ("group_leases", "group_slots"):
        # Omit `entity.key`, which would prevent the repair if the job's record is lost or edited. A stale entry here
        # must be removed anyway, because it occupies one of the group's slots and blocks other jobs.
        return IndexCheck(request)
    return IndexCheck(request, entity.key)
