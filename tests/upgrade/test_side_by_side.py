"""The previous version and this one at work on one queue, as in a rolling upgrade: nothing lost, none owned twice."""

from __future__ import annotations

import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from shampoo_queue.operations.history import Event
from shampoo_queue.storage import keys
from tests.support.queue import Engine, Queue
from tests.support.servers import wait_until
from tests.upgrade.parties import ROOT, Party, unpack

# In the fast tier one profile of each birth, on one engine each.
BIRTHS = [
    ("redis7", "old"),
    ("embedded", "new"),
    pytest.param("embedded", "old", marks=pytest.mark.slow),
    pytest.param("redis7", "new", marks=pytest.mark.slow),
]

Start = Callable[[str, str, str], Party]


@pytest.fixture(scope="session")
def previous(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return unpack(tmp_path_factory.mktemp("previous"))


@pytest.fixture
def shared(engine: Engine) -> Iterator[Queue]:
    """A profile for both versions; each test says itself what the audit is to find."""
    queue = Queue(engine)
    yield queue
    queue.close()


@pytest.fixture
def start(previous: Path, shared: Queue) -> Iterator[Start]:
    """Start a process of a version in a role."""
    started: list[Party] = []

    def start(version: str, role: str, name: str) -> Party:
        package = previous if version == "old" else ROOT
        started.append(Party(package, shared.engine.url, shared.profile, role, f"{version}-{name}"))
        return started[-1]

    yield start
    for party in started:
        party.kill()


def check_ownership(story: list[Event]) -> None:
    """A job has one owner at a time, each acquisition a higher fence, and one end, under the fence of its owner."""
    owner: str | None = None
    fence = 0
    for event in story:
        if event.event == "job.claimed":
            assert owner is None
            assert event.fence > fence
            owner, fence = event.holder, event.fence
        elif event.event == "job.reclaimed":
            assert owner is not None
            owner = None
        elif event.event in ("job.released", "job.completed"):
            assert event.holder == owner
            owner = None
    assert [event.event for event in story].count("job.completed") == 1
    assert story[-1].event == "job.completed"


def walk(step: Callable[..., Any], found: str = "", **options: Any) -> list[Any]:
    """Walk a profile page by page, and gather what was found."""
    gathered: list[Any] = []
    page = step(**options)
    while True:
        gathered += getattr(page, found) if found else ()
        if page.cursor is None:
            return gathered
        page = step(page.cursor, **options)


def check_migrated(queue: Queue) -> None:
    """A migration counts and measures what the previous version did not; everything holds afterwards."""
    walk(queue.shampoo.ops.migrate_page)
    assert walk(queue.shampoo.ops.doctor_page, "drifts") == []
    assert walk(queue.shampoo.ops.verify_page, "differences") == []
    assert queue.command("HGET", queue.key("profile"), "schema") == str(keys.SCHEMA).encode()


def check_mended(queue: Queue) -> None:
    """In a profile that was born with links and counters, the previous version keeps neither: the doctor mends the
    counters, and names the events without a link and whom they tell of.
    """
    assert walk(queue.shampoo.ops.doctor_page, "drifts", repair=True)
    unlinked = sum(event.holder.startswith("old-") for event in queue.shampoo.history(limit=1000))
    for drifts in (
        walk(queue.shampoo.ops.doctor_page, "drifts", repair=True),
        walk(queue.shampoo.ops.doctor_page, "drifts"),
    ):
        assert {drift.code for drift in drifts} <= {"event_altered", "untold_entry"}
        assert sum(drift.code == "event_altered" for drift in drifts) == unlinked
    assert {one.code for one in walk(queue.shampoo.ops.verify_page, "differences")} == {"unlinked"}


def create(party: Party, count: int) -> list[str]:
    return [party.create(uuid.uuid4().hex) for _ in range(count)]


def listen(party: Party) -> None:
    """Take in what a process says, so that it never waits for somebody to read it, until it ends."""
    with suppress(AssertionError, ValueError):
        while True:
            party.hear()


@pytest.mark.parametrize("engine, born", BIRTHS, indirect=["engine"])
def test_both_versions_share_the_work_and_a_migration_leaves_a_sound_queue(
    shared: Queue, start: Start, born: str
) -> None:
    """Conductors and workers of both, one worker of each killed; the old ones leave, and the profile is migrated."""
    registrar = start(born, "register", "r")
    registrar.await_ready()
    assert registrar.hear() == ["registered"]
    conductors = [start(version, "conduct", "c") for version in ("old", "new")]
    workers = [start(version, "work", f"w{n}") for version in ("old", "new") for n in range(2)]
    for party in (*conductors, *workers):
        party.await_ready()
    old, old_victim, new, new_victim = workers
    with ThreadPoolExecutor(10) as pool:
        creating = [pool.submit(create, party, 25) for party in conductors]
        working = [pool.submit(worker.hear_of, "completed", 3) for worker in workers]
        created = {job_id for made in creating for job_id in made.result(60)}
        while not all(one.done() for one in working):  # whoever is quicker has more than its share
            created |= {job_id for party in conductors for job_id in create(party, 1)}
        for one in working:
            one.result()
        for victim in (old_victim, new_victim):
            claiming = pool.submit(victim.hear_of, "claimed")
            while not claiming.done():
                created |= {job_id for party in conductors for job_id in create(party, 1)}
            victim.kill()
        rest = [old, new, start("new", "work", "w3")]
        for worker in rest:
            pool.submit(listen, worker)

        def ended() -> bool:
            told = shared.shampoo.history(limit=1000)
            return [event.event for event in told].count("job.completed") == len(created)

        wait_until(ended, "every job is completed", 60)
        for party in (*conductors, *rest):
            party.kill()
    assert len(created) >= 50
    stories = [shared.shampoo.history(job_id, limit=1000) for job_id in created]
    for story in stories:
        check_ownership(story)
    assert {story[-1].holder.partition("-")[0] for story in stories} == {"old", "new"}
    if born == "old":
        check_migrated(shared)
    else:
        check_mended(shared)
