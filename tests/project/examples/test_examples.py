"""Run the commands in the examples' README and check their results independently."""

from __future__ import annotations

import hashlib
import os
import re
import shlex
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from zlib import crc32

import pytest

from examples import agent, count_primes
from shampoo_queue import Shampoo
from shampoo_queue.cli.app import run
from shampoo_queue.contract import JobInfo
from tests.support.queue import Clock, Queue

ROOT = Path(__file__).parents[3]
README = ROOT / "examples" / "README.md"
DOCUMENTS = [ROOT / "README.md", ROOT / "DECISIONS.md"]


class Terminals:
    """Runs commands in the checkout, with the virtual environment active and the given queue."""

    def __init__(self, url: str) -> None:
        path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
        self._environment = {**os.environ, "SHAMPOO_URL": url, "PATH": path, "PYTHONUNBUFFERED": "1"}

    @contextmanager
    def open(self, line: str) -> Iterator[subprocess.Popen[str]]:
        """Run one command in the background; kill it when the test leaves it running."""
        streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        with subprocess.Popen(shlex.split(line), cwd=ROOT, env=self._environment, text=True, **streams) as process:  # type: ignore[call-overload]
            try:
                yield process
            finally:
                process.kill()

    def run(self, line: str) -> tuple[int, list[str]]:
        """Run a command and return its exit status and output lines."""
        with self.open(line) as process:
            output, _ = process.communicate(timeout=60)
            return process.returncode, output.splitlines()


@pytest.fixture
def shampoo(tmp_path: Path) -> Iterator[Shampoo]:
    """A new queue, after the README's setup commands."""
    with Shampoo.connect(f"embedded://{tmp_path}/data") as queue:
        for command in re.findall(r"^shampoo principal add .*", README.read_text("utf-8"), re.MULTILINE):
            assert run([*shlex.split(command)[1:], "--url", queue.url]) == 0
        yield queue


@pytest.fixture
def terminals(shampoo: Shampoo) -> Terminals:
    return Terminals(shampoo.url)


def commands(example: str) -> tuple[str, str]:
    """Return the two commands in an example's README section."""
    section = README.read_text("utf-8").split(f"## [{example}]", 1)[1].split("\n## ", 1)[0]
    (values,) = re.findall(r"```sh\n# terminal 1\n(.*)\n# terminal 2\n(.*)\n```", section)
    first, second = values
    return first, second


def run_with_worker(terminals: Terminals, worker: str, producer: str) -> tuple[int, list[str]]:
    """Run the producer while the worker is up, then press Ctrl-C. Return the producer's result."""
    with terminals.open(worker) as process:
        result = terminals.run(producer)
        process.send_signal(signal.SIGINT)
        output, _ = process.communicate(timeout=60)
        assert process.returncode == 0, output
    return result


def list_jobs(shampoo: Shampoo, client_id: str = "conductor-1") -> list[JobInfo]:
    """Every job of the profile, oldest first."""
    conductor = shampoo.client(client_id)
    created = [event.entity_id for event in shampoo.history(limit=1000) if event.event == "job.created"]
    return [conductor.job(job_id) for job_id in created]


def primes(below: int) -> list[int]:
    """Use a sieve, as an independent check of the example's trial division."""
    sieve = bytearray([0, 0]) + bytearray([1]) * (below - 2)
    for number in range(2, int(below**0.5) + 1):
        if sieve[number]:
            sieve[number * number :: number] = bytes(len(range(number * number, below, number)))
    return [number for number in range(below) if sieve[number]]


def test_in_batches_completes_every_job(shampoo: Shampoo, terminals: Terminals) -> None:
    (command,) = re.findall(r"^python -m examples\.in_batches.*$", README.read_text("utf-8"), re.MULTILINE)
    assert terminals.run(command) == (0, ["10,000 jobs completed"])
    first = list_jobs(shampoo)[0]
    assert (first.state, first.attempts, first.result_ref) == ("completed", 1, f"{crc32(b'number 0'):08x}")


def test_count_primes_matches_a_sieve(shampoo: Shampoo, terminals: Terminals) -> None:
    code, lines = run_with_worker(terminals, *commands("count_primes.py"))
    expected = primes(500_000)
    assert (code, lines) == (0, [f"{len(expected):,} primes below 500,000, counted in 10 jobs"])
    values = [int(job.result) for job in list_jobs(shampoo, "default")]
    assert values == [sum(n // count_primes.CHUNK_SIZE == chunk for n in expected) for chunk in range(10)]


def test_agent_and_conductor_merge_a_lane(shampoo: Shampoo, terminals: Terminals) -> None:
    conduct, work = commands("agent.py")
    with terminals.open(conduct) as conductor:
        assert conductor.stdout
        first = conductor.stdout.readline()
        assert re.fullmatch(r"lane \S+ has 2 jobs\n", first), first
        assert terminals.run(work) == (0, ["processed 2 jobs"])
        output, _ = conductor.communicate(timeout=60)
        assert conductor.returncode == 0, output
    summaries = [
        f"{path.read_text('utf-8').splitlines()[0].lstrip('# ')} ({len(path.read_text('utf-8').split())} words)"
        for path in DOCUMENTS
    ]
    assert output.splitlines() == [*summaries, "the lane is merged"]
    assert [(job.state, job.result_ref) for job in list_jobs(shampoo)] == [("completed", text) for text in summaries]
    lane = shampoo.ops.lane(first.split()[1])
    assert lane
    assert (lane["state"], lane["review_state"], lane["merge_state"]) == ("done", "approved", "merged")
    assert lane["result_commit"] == hashlib.sha256("\n".join(summaries).encode()).hexdigest()
    submitted = [e.actor for e in shampoo.history(lane["lane_id"]) if e.event == "lane.reviewed"]
    assert submitted == ["worker-1", "conductor-1"]


@pytest.mark.parametrize("main", [count_primes.main, agent.main])
def test_usage_is_printed_without_arguments(main: Callable[[list[str]], object]) -> None:
    with pytest.raises(SystemExit, match=f"python -m {main.__module__} "):
        main([])


@pytest.fixture
def conductor_and_agent(queue: Queue) -> tuple[list[str], Queue]:
    conductor = queue.principal("conductor-1", "examples", conductor=True)
    queue.principal("worker-1", "examples")
    return queue.create(conductor, 2, kind="summarise", project="examples", payload="# A\n\nb c"), queue


def test_interrupted_agent_releases_its_job(
    conductor_and_agent: tuple[list[str], Queue],
) -> None:
    (first, second), queue = conductor_and_agent

    def interrupted(document: str) -> str:
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        agent.work(queue.shampoo.client("worker-1"), interrupted)
    assert queue.events(first) == ["job.created", "job.claimed", "job.released"]
    assert agent.work(queue.shampoo.client("worker-1")) == 2
    states = [queue.shampoo.client("worker-1").job(job_id) for job_id in (first, second)]
    assert [(job.state, job.attempts, job.result_ref) for job in states] == [
        ("completed", 2, "A (4 words)"),
        ("completed", 1, "A (4 words)"),
    ]


def test_agent_continues_after_an_expired_lease(
    conductor_and_agent: tuple[list[str], Queue], clock: Clock, capsys: pytest.CaptureFixture[str]
) -> None:
    (first, second), queue = conductor_and_agent
    delays = iter([121, 0, 0])

    def slow(document: str) -> str:
        clock.advance(next(delays))
        return "done"

    assert agent.work(queue.shampoo.client("worker-1"), slow) == 3
    assert capsys.readouterr().err == f"lost job {first}: lease expired\n"
    states = [queue.shampoo.client("worker-1").job(job_id) for job_id in (first, second)]
    assert [(job.state, job.attempts) for job in states] == [("completed", 2), ("completed", 1)]


def test_empty_document_prevents_the_merge(shampoo: Shampoo, terminals: Terminals, tmp_path: Path) -> None:
    (tmp_path / "empty").write_text("\n")
    with terminals.open(f"python -m examples.agent conduct LICENSE {tmp_path}/empty") as conductor:
        assert conductor.stdout
        lane_id = conductor.stdout.readline().split()[1]
        assert terminals.run("python -m examples.agent work") == (0, ["processed 2 jobs"])
        output, _ = conductor.communicate(timeout=60)
        assert conductor.returncode == 1, output
    assert output.splitlines()[-1] == "the lane is conflicted"
    lane = shampoo.ops.lane(lane_id)
    assert lane
    assert (lane["review_state"], lane["merge_state"]) == ("changes_requested", "conflicted")
    assert [job.state for job in list_jobs(shampoo)] == ["completed", "failed"]
