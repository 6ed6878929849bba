"""``shampoo export``: every job and every event on a line of its own, once, however often the copy broke off."""

from __future__ import annotations

import subprocess
from collections import Counter
from functools import partial
from pathlib import Path

import pytest

from shampoo_queue.contract.errors import InvalidArgument
from tests.conftest import REAL
from tests.support.cli import PROGRAM, Cli
from tests.support.queue import Queue
from tests.support.retention import (
    JobFactory,
    parse_json_lines,
    prune_jobs,
    set_retention,
    stored_job_ids,
    trim_history,
)
from tests.support.servers import wait_until
from tests.system.faults.bulk import Bulk
from tests.system.faults.conftest import address

real = pytest.mark.parametrize("engine", REAL, indirect=True)


@real
def test_jobs_and_history_are_exported_whole(queue: Queue) -> None:
    ended = JobFactory(queue)
    done = ended.finish(2, payload="é\x00\n{")
    (waiting,) = ended.create(payload="")
    exported = Cli(queue).run("export")
    assert exported.status == 0
    found = parse_json_lines(exported.out)
    jobs = {line["job_id"]: line for line in found if "job_id" in line}
    assert jobs.keys() == {*done, waiting}
    for job_id in done:
        assert jobs[job_id].items() >= {"payload": "é\x00\n{", "state": "completed", "project": "p"}.items()
        stored = queue.shampoo.ops.job(job_id) or {}
        assert jobs[job_id].items() >= {(name, fact) for name, fact in stored.items() if fact and name != "bytes"}
        assert jobs[job_id]["bytes"] == 5
    assert jobs[waiting]["payload"] == ""
    events = [line for line in found if "event" in line]
    assert [line["id"] for line in events] == [event.id for event in queue.shampoo.history(limit=1000)]
    assert all(line["link"] for line in events)
    assert [line["cursor"].partition(":")[0] for line in found] == ["jobs"] * 3 + ["history"] * len(events)


@real
def test_a_part_or_what_is_after_a_cursor_is_exported_alone(queue: Queue) -> None:
    ended = JobFactory(queue)
    ended.finish(3)
    cli = Cli(queue)
    jobs, history = parse_json_lines(cli.run("export", "jobs").out), parse_json_lines(cli.run("export", "history").out)
    assert parse_json_lines(cli.run("export").out) == jobs + history
    assert parse_json_lines(cli.run("export", "--after", jobs[1]["cursor"]).out) == jobs[2:] + history
    assert parse_json_lines(cli.run("export", "--after", history[3]["cursor"]).out) == history[4:]
    assert "invalid_argument: " in cli.run("export", "jobs", "--after", "history:3").err
    assert "invalid_argument: " in cli.run("export", "--after", "7").err
    with pytest.raises(InvalidArgument):
        queue.shampoo.ops.export_page("lanes:1")


@real
def test_trimmed_and_pruned_queues_are_exported_as_they_are(queue: Queue) -> None:
    ended = JobFactory(queue)
    ended.finish(6)
    alive = ended.create(2)
    set_retention(queue, keep_history=5)
    trim_history(queue)
    set_retention(queue, keep_jobs=2)
    prune_jobs(queue)
    found = parse_json_lines(Cli(queue).run("export").out)
    assert {line["job_id"] for line in found if "job_id" in line} == stored_job_ids(queue) >= set(alive)
    assert len([line for line in found if "event" in line]) == queue.command("XLEN", queue.key("history"))


@real
def test_a_job_that_moves_meanwhile_is_told_again_where_it_stands(queue: Queue) -> None:
    ended = JobFactory(queue)
    first, second = ended.create(2)
    page = queue.shampoo.ops.export_page("jobs:0")
    assert [line["job_id"] for line in page.lines] == [first, second]
    ended.worker.job_claim()
    further = queue.shampoo.ops.export_page(page.cursor)
    assert [(line["job_id"], line["state"]) for line in further.lines] == [(first, "claimed")]


def _is_larger(file: Path, size: int) -> bool:
    return file.exists() and file.stat().st_size > size


def export_all_but_broken(queue: Queue, out: Path) -> None:
    """Kill an export in its middle, twice, and let the third go to the end."""
    command, env = [*PROGRAM, "export", "--resume", str(out)], Cli(queue).environment()
    for _ in range(2):
        size = out.stat().st_size if out.exists() else 0
        with subprocess.Popen(command, env=env, stderr=subprocess.DEVNULL) as process:
            wait_until(partial(_is_larger, out, size), "the copy goes on")
            process.kill()
    with out.open("ab") as torn:
        torn.write(b'{"cursor":"jobs:7","job_id')
    ended = Cli(queue).run("export", "--resume", str(out))
    assert ended.status == 0, ended.err


@pytest.mark.parametrize("engine", ["embedded"], indirect=True)
def test_a_copy_that_was_killed_goes_on_and_has_every_line_once(queue: Queue, tmp_path: Path) -> None:
    queue.principal("c", "p", conductor=True)
    bulk = Bulk(queue, address(queue))
    ids = bulk.create(3_000, "k", "p")
    out = tmp_path / "copy"
    export_all_but_broken(queue, out)
    found = parse_json_lines(out.read_bytes())
    assert Counter(line["job_id"] for line in found if "job_id" in line) == Counter(ids)
    events = [line["id"] for line in found if "event" in line]
    assert events == list(range(1, len(events) + 1))
    assert len(events) == queue.command("XLEN", queue.key("history"))
    bulk.close()


@real
def test_a_file_is_never_written_over_nor_gone_on_with_when_it_is_another(queue: Queue, tmp_path: Path) -> None:
    cli, out = Cli(queue), tmp_path / "copy"
    out.write_text('{"no": "cursor"}\n')
    assert "File exists" in cli.run("export", "--out", str(out)).err
    assert "invalid_argument: " in cli.run("export", "--resume", str(out)).err
    assert out.read_text() == '{"no": "cursor"}\n'
    assert cli.run("export", "--resume", str(out), "--after", "jobs:1").status == 2


@pytest.mark.parametrize("engine", ["embedded"], indirect=True)
@pytest.mark.parametrize(
    "held", ['{"settings": 1}', "a note", "one\ntwo", '{"cursor":"jobs:1"}\nmine', '{"no": 1}\n{"cursor']
)
def test_a_file_of_another_kind_is_left_as_it_is(queue: Queue, tmp_path: Path, held: str) -> None:
    """Also where its last line has no end, as one that broke off."""
    cli, out = Cli(queue), tmp_path / "mine"
    out.write_text(held)
    assert cli.run("export", "--resume", str(out)).error == "2 invalid_argument"
    assert out.read_text() == held
    if not held.startswith("{"):
        assert cli.run("prune", "--archive", str(out)).error == "2 invalid_argument"
        assert out.read_text() == held


@pytest.mark.parametrize("engine", ["embedded"], indirect=True)
def test_a_copy_that_cannot_begin_is_not_in_the_way_of_the_next(queue: Queue, tmp_path: Path) -> None:
    cli, out = Cli(queue), tmp_path / "copy"
    away = cli.run("--url", f"unix://{tmp_path}/none.sock", "export", "--out", str(out))
    assert (away.status, out.exists()) == (3, False)
    assert cli.run("export", "--out", str(out)).status == 0


@pytest.mark.parametrize("engine", ["embedded"], indirect=True)
def test_a_reader_that_leaves_ends_it_quietly(queue: Queue) -> None:
    queue.principal("c", "p", conductor=True)
    bulk = Bulk(queue, address(queue))
    bulk.create(2_000, "k", "p")
    command, env = [*PROGRAM, "export"], Cli(queue).environment()
    with subprocess.Popen(command, env=env, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        assert process.stdout
        assert process.stderr
        assert process.stdout.readline()
        process.stdout.close()
        assert b"internal" not in process.stderr.read()
        assert process.wait(20) == 0
    bulk.close()
