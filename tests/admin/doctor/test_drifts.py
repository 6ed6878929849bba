"""Each drift by its name: made by a command or two, named by the doctor, mended, and gone."""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from pathlib import Path

import pytest

from shampoo_queue.admin import doctor
from shampoo_queue.client.maintenance import Maintenance
from tests.admin.doctor.scene import Scene
from tests.conftest import REAL

ENGINES = [REAL[0], *(pytest.param(name, marks=pytest.mark.slow) for name in REAL[1:])]
every_engine = pytest.mark.parametrize("engine", ENGINES, indirect=True)

Make = Callable[[Scene], object]


def job(stage: Scene, state: str, kind: str | None = None) -> tuple[str, dict[str, str]]:
    """Give one job of a state."""
    return next(
        (job_id, facts)
        for job_id, facts in sorted(stage.jobs().items())
        if facts["state"] == state and (kind is None or facts["kind"] == kind)
    )


def ready(facts: dict[str, str], job_id: str) -> str:
    return f"{int(facts['seq']):012d}:{job_id}"


def on_job(state: str, command: str, *arguments: str) -> Make:
    """Edit the hash of one job."""

    def make(stage: Scene) -> None:
        stage.command(command, stage.key("job", job(stage, state)[0]), *arguments)

    return make


def on_ready(state: str, command: str, *score: str) -> Make:
    """Edit the entry of `ready` of one job."""

    def make(stage: Scene) -> None:
        job_id, facts = job(stage, state)
        index = stage.key("ready", facts.get("project", ""), facts["kind"])
        assert stage.command(command, index, *score, ready(facts, job_id)) is not None

    return make


def on(command: str, family: str, *rest: str, parts: tuple[str, ...] = ()) -> Make:
    return lambda stage: stage.command(command, stage.key(family, *parts), *rest)


def on_first(command: str, family: str, *rest: str) -> Make:
    """Edit the first key of a family."""

    def make(stage: Scene) -> None:
        start = stage.key(family, "")
        key = next(key for key in sorted(stage.queue.snapshot()) if key.startswith(start))
        stage.command(command, key, *rest)

    return make


def move_entry(state: str, kind: str, *index: str) -> Make:
    """Put a job at a wrong instant in an index."""
    return lambda stage: stage.command("ZADD", stage.key(*index), 5, job(stage, state, kind)[0])


def newest_lower(stage: Scene) -> None:
    quorum_id = stage.command("ZRANGE", stage.key("newest"), -1, -1)[0].decode()
    stage.command("ZINCRBY", stage.key("newest"), -1, quorum_id)


def lane_of_before(stage: Scene) -> None:
    """Create a lane as versions before `newest` do."""
    quorum_id = stage.command("ZRANGE", stage.key("newest"), -1, -1)[0].decode()
    newest = stage.command("DUMP", stage.key("newest"))
    stage.shampoo.client("boss").lane_create(quorum_id=quorum_id)
    stage.command("RESTORE", stage.key("newest"), 0, newest, "REPLACE")


def no_deadline_anywhere(stage: Scene) -> None:
    job_id, facts = job(stage, "claimed", "build")
    stage.command("HDEL", stage.key("job", job_id), "lease_until")
    stage.command("ZREM", stage.key("running", "build"), job_id)
    stage.command("ZREM", stage.key("ready", facts["project"], "build"), ready(facts, job_id))


def running_lost(stage: Scene) -> None:
    stage.command("ZREM", stage.key("running", "build"), job(stage, "claimed", "build")[0])


def payload_lost(stage: Scene) -> None:
    start = stage.key("payload", "")
    stage.command("DEL", next(key for key in sorted(stage.queue.snapshot()) if key.startswith(start)))


def kind_edited(stage: Scene) -> None:
    stage.command("HSET", stage.key("job", job(stage, "completed")[0]), "kind", "build")


def swap_event(stage: Scene) -> None:
    """Alter the newest event, as a program would that rewrites a stream."""
    history = stage.key("history")
    ((number, fields),) = stage.command("XREVRANGE", history, "+", "-", "COUNT", 1)
    fields[7] = b"somebody else"
    stage.command("XDEL", history, number)
    pages = stage.command("XRANGE", history, "-", "+")
    stage.command("DEL", history)
    for entry, values in [*pages, (number, fields)]:
        stage.command("XADD", history, entry, *values)


def lost_with_history(family: str, field: str) -> Make:
    def make(stage: Scene) -> None:
        on_first("HSET", family, field, "limbo")(stage)
        stage.command("DEL", stage.key("history"))

    return make


def trimmed(stage: Scene) -> None:
    """Let the checkpoint keep what the history told of a task, and forget the number."""
    start = stage.key("task", "")
    name = next(key for key in sorted(stage.queue.snapshot()) if key.startswith(start)).removeprefix(start)
    facts = {"first": "1", "state": "live", "last_event": "1"}
    stage.command("HSET", stage.key("checkpoint"), f"task:{name}", json.dumps(facts))


def all_pruned(stage: Scene) -> None:
    stage.command("HSET", stage.key("profile"), "pruned", stage.command("HGET", stage.key("profile"), "seq"))


def trim_all(stage: Scene) -> None:
    """Let the checkpoint carry whatever history has told, but of the newest events."""
    stage.shampoo.ops.change_setting("keep_history", 1)
    stage.shampoo.execute(Maintenance(stage.queue.profile).once())


def trimmed_and_edited(stage: Scene) -> None:
    """Edit what the checkpoint alone tells of a claimed job, so that it has ended."""
    trim_all(stage)
    member = f"job:{job(stage, 'claimed', 'build')[0]}"
    told = json.loads(stage.command("HGET", stage.key("checkpoint"), member))
    stage.command("HSET", stage.key("checkpoint"), member, json.dumps(told | {"state": "completed"}))


# A drift's name, how to make it, and what becomes of it.
DRIFTS: list[tuple[str, str, Make, str]] = [
    ("claimed_without_deadline", "a claim has no end", on_job("claimed", "HDEL", "lease_until"), "mended"),
    ("claimed_without_deadline", "a claim has no end anywhere", no_deadline_anywhere, "mended"),
    ("deadline_differs", "a lease is edited", on_job("claimed", "HSET", "lease_until", "5"), "mended"),
    ("claim_without_deadline_entry", "a claim does not run", running_lost, "mended"),
    ("deadline_without_claim", "nobody's job runs", on("ZADD", "running", "5", "nobody", parts=("build",)), "mended"),
    ("deadline_without_claim", "queued with a lease", on_job("queued", "HSET", "lease_until", "5"), "mended"),
    ("due_at_stale", "ended and due", on_job("completed", "HSET", "due_at", "5"), "mended"),
    ("open_without_index", "queued and nowhere", on_ready("queued", "ZREM"), "mended"),
    ("open_without_index", "no index at all", on_first("DEL", "ready"), "mended"),
    ("open_without_index", "exhausted and nowhere", on("DEL", "exhausted"), "mended"),
    ("ready_at_wrong_instant", "an edited score", on_ready("queued", "ZADD", "9"), "mended"),
    ("ready_without_job", "nobody's job", on("ZADD", "ready", "5", "000000000001:x", parts=("p", "build")), "mended"),
    ("exhausted_at_wrong_instant", "an edited last end", move_entry("claimed", "last", "exhausted"), "mended"),
    ("running_at_wrong_instant", "an edited end", move_entry("claimed", "build", "running", "build"), "mended"),
    ("running_without_claim", "queued and runs", move_entry("queued", "build", "running", "build"), "mended"),
    ("exhausted_without_job", "nobody's exhausted job", on("ZADD", "exhausted", "5", "nobody"), "mended"),
    ("damaged_without_job", "nobody's damage", on("ZADD", "damaged", "5", "nobody"), "mended"),
    (
        "damaged_yet_sound",
        "set aside without need",
        lambda stage: stage.command("ZADD", stage.key("damaged"), 5, job(stage, "completed")[0]),
        "mended",
    ),
    ("index_without_earliest", "kinds is lost", on_first("DEL", "kinds"), "mended"),
    ("index_without_earliest", "projects is lost", on("DEL", "projects"), "mended"),
    ("index_without_earliest", "projects_of is lost", on_first("DEL", "projects_of"), "mended"),
    ("index_without_job", "a false promise", on("ZADD", "projects", "5", "000000000001:none"), "mended"),
    ("lane_without_job", "a lane's list is lost", on_first("DEL", "jobs_of"), "mended"),
    ("lane_with_stranger", "a stranger in a lane's list", on_first("ZADD", "jobs_of", "5", "nobody"), "mended"),
    ("lane_without_index", "a lane is nowhere", on("DEL", "lanes", parts=("open", "all", "")), "mended"),
    ("index_without_lane", "nobody's lane", on("ZADD", "lanes", "5", "x", parts=("open", "all", "")), "mended"),
    ("newest_lags", "newest is lost", on("DEL", "newest"), "mended"),
    ("newest_lags", "a number of lanes is edited", on("ZINCRBY", "newest", "-1", ""), "mended"),
    ("newest_lags", "a lane of a version before", lane_of_before, "mended"),
    ("newest_differs", "a quorum's lane is older", newest_lower, "mended"),
    ("newest_differs", "a quorum of nobody", on("ZADD", "newest", "5", "x"), "mended"),
    ("unlisted", "principals is lost", on("DEL", "principals"), "mended"),
    ("unlisted", "principals has a wrong number", on("ZADD", "principals", "5", "boss"), "mended"),
    ("listed_without_entry", "nobody's token", on("ZADD", "tokens", "5", "x"), "mended"),
    ("participant_not_joined", "joined is lost", on("DEL", "joined", parts=("worker",)), "mended"),
    ("joined_without_quorum", "joined too much", on("HSET", "joined", "x", "p", parts=("worker",)), "mended"),
    ("limit_differs", "a limit is lost", on("HDEL", "limits", "build"), "mended"),
    ("limit_differs", "a limit is too much", on("HSET", "limits", "free", "1"), "mended"),
    ("drained_differs", "a drain is lost", on("HDEL", "drained", "holder:old"), "mended"),
    ("drained_differs", "a drain of nobody", on("HSET", "drained", "what:x", "1"), "mended"),
    ("flag_differs", "drains are not looked at", on("HDEL", "profile", "drained"), "mended"),
    ("flag_differs", "quotas are not looked at", on("HDEL", "profile", "quotas"), "mended"),
    ("counter_differs", "backlog is lost", on("DEL", "backlog"), "mended"),
    ("counter_differs", "ended is edited", on("HSET", "profile", "ended", "77"), "mended"),
    ("counter_differs", "ended_bytes is lost", on("HDEL", "profile", "ended_bytes"), "mended"),
    ("counter_differs", "history_bytes is edited", on("HSET", "profile", "history_bytes", "7"), "mended"),
    ("counter_damaged", "a counter is none", on("HSET", "backlog", "jobs:p", "many"), "mended"),
    ("seq_differs", "the number fell", on("HSET", "profile", "seq", "7"), "mended"),
    ("head_differs", "the head is edited", on("HSET", "profile", "head", "0" * 40), "mended"),
    ("schema_differs", "the schema is lost", on("HDEL", "profile", "schema"), "mended"),
    ("turn_differs", "turns is lost", on("DEL", "turns"), "mended"),
    ("turn_differs", "a turn is edited", on("HSET", "turns", "p", "1"), "mended"),
    ("orphan_payload", "nobody's payload", on("SET", "payload", "x", parts=("nobody",)), "mended"),
    ("bytes_differ", "bytes are edited", on_job("failed", "HSET", "bytes", "9999"), "mended"),
    ("payload_altered", "a payload is lost", payload_lost, "beyond"),
    ("payload_altered", "a payload is longer", on_first("APPEND", "payload", "!"), "beyond"),
    ("kind_or_lane_altered", "a kind is edited", kind_edited, "mended"),
    ("another_type", "a string for a list", on("SET", "turns", "x"), "mended"),
    ("another_type", "a string for the profile", on("SET", "profile", "x"), "mended"),
    ("another_type", "a string for the history", on("SET", "history", "x"), "beyond"),
    ("foreign_key", "a key of nobody", on("SET", "notes", "x"), "beyond"),
    ("expires", "a job would vanish", on_first("PEXPIRE", "job", "3600000"), "mended"),
    ("never_expires", "a remembered answer stays", on_first("PERSIST", "replay"), "mended"),
    ("differs_from_history", "a state is edited", on_job("queued", "HSET", "state", "completed"), "mended"),
    ("differs_from_history", "a grant is edited", on("HSET", "principal", "grant:*", "1", parts=("idle",)), "mended"),
    ("stray_field", "a field of no meaning", on_job("queued", "HSET", "note", "x"), "mended"),
    ("off_its_events", "the newest event is edited", on_job("claimed", "HSET", "last_event", "1"), "mended"),
    ("entry_lost", "a principal is lost", on("DEL", "principal", parts=("worker",)), "mended"),
    ("entry_lost", "a quorum is lost", on_first("DEL", "quorum"), "mended"),
    ("entry_lost", "a kind is lost", on_first("DEL", "kind"), "mended"),
    ("entry_lost", "a holder is lost", on_first("DEL", "holder"), "mended"),
    ("entry_lost", "a lane is lost", on_first("DEL", "lane"), "mended"),
    ("entry_lost", "a token is lost", on_first("DEL", "token"), "beyond"),
    ("token_damaged", "a token's digest is edited", on_first("HSET", "token", "digest", "none"), "beyond"),
    ("links_altered", "a lane's link is edited", on_first("HSET", "lane", "repo", "x"), "beyond"),
    ("event_altered", "an event is altered", swap_event, "beyond"),
    ("events_missing", "an event is lost", on("XDEL", "history", "9-0"), "beyond"),
    ("history_lost", "the history is lost", on("DEL", "history"), "beyond"),
    ("job_damaged", "a state is lost with the history", lost_with_history("job", "state"), "beyond"),
    ("lane_damaged", "a state is lost with the history", lost_with_history("lane", "state"), "beyond"),
    ("counter_differs", "ended is infinite", on("HSET", "profile", "ended", "inf", "ended_bytes", "nan"), "mended"),
    ("counter_differs", "history_bytes is a float", on("HSET", "profile", "history_bytes", "1e9"), "mended"),
    ("counter_damaged", "backlog is infinite", on("HSET", "backlog", "jobs:p", "inf", "bytes:p", "nan"), "mended"),
    ("counter_damaged", "backlog is too long", on("HSET", "backlog", "jobs:p", "9" * 30), "mended"),
    ("checkpoint_differs", "a checkpoint too high", on("HSET", "profile", "checkpoint", "1000000"), "mended"),
    ("checkpoint_differs", "a checkpoint of garbage", on("HSET", "profile", "checkpoint", "x"), "mended"),
    (
        "checkpoint_differs",
        "its link is edited too",
        on("HSET", "profile", "checkpoint", "9", "checkpoint_link", "x"),
        "beyond",
    ),
    ("pruned_differs", "pruned is too high", on("HSET", "profile", "pruned", "1000000"), "mended"),
    ("pruned_differs", "pruned is garbage", on("HSET", "profile", "pruned", "x"), "mended"),
    ("below_pruned", "what is kept counts as pruned", all_pruned, "beyond"),
    ("checkpoint_altered", "what was trimmed of a claim is edited", trimmed_and_edited, "beyond"),
    ("carried_differs", "a trimmed entry has no number", trimmed, "mended"),
    ("checkpoint_with_stranger", "a stranger was trimmed", on("HSET", "checkpoint", "x", "{}"), "mended"),
    ("checkpoint_lost", "what was trimmed cannot be read", on("HSET", "checkpoint", "task:t", "{"), "beyond"),
    ("untold_entry", "an event is lost", on("XDEL", "history", "1-0"), "beyond"),
]
for state_ in ("queued", "claimed", "completed", "failed"):
    DRIFTS.append(("entry_lost", f"a {state_} job is lost", on_job(state_, "DEL"), "mended"))


@every_engine
@pytest.mark.parametrize(("code", "make", "becomes"), [pytest.param(c, m, b, id=f"{c}: {w}") for c, w, m, b in DRIFTS])
def test_a_drift_is_named_mended_and_gone(stage: Scene, code: str, make: Make, becomes: str) -> None:
    make(stage)
    found = stage.walk()
    assert code in {drift.code for drift in found}, found
    left = stage.repair()
    if becomes == "mended":
        assert left == []
        assert "profile.repaired" in stage.queue.events()
        assert code.startswith("carried") or stage.queue.problems() == []
    else:
        assert left
        assert all(drift.beyond for drift in left), left


@every_engine
def test_a_whole_profile_has_no_drift(stage: Scene) -> None:
    assert stage.walk() == []
    assert stage.end_all() == []
    assert stage.walk() == []


@every_engine
def test_without_repair_nothing_is_written(stage: Scene) -> None:
    for code in ("entry_lost", "open_without_index", "counter_differs"):
        next(make for name, _, make, _ in DRIFTS if name == code)(stage)
    before = stage.queue.contents()
    assert stage.walk()
    assert stage.queue.contents() == before


def test_every_drift_that_the_doctor_can_name_is_tested() -> None:
    texts = [path.read_text("utf-8") for path in Path(doctor.__file__).parent.glob("*.py")]
    named = {name for text in texts for name in re.findall(r'Drift\(\s*"(\w+)"', text)}
    named |= {name for text in texts for name in re.findall(r'"(\w+_(?:without|with|at_wrong)_\w+|\w+_differs)"', text)}
    assert named == {code for code, _, _, _ in DRIFTS}
