"""Run the commands in the examples' README, on smaller inputs, and check their results independently."""

import json
import os
import re
import shlex
import signal
import subprocess
import sys
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from zlib import crc32

import pytest

from examples import count_primes, documents
from shampoo_queue import Shampoo
from shampoo_queue.cli.root import run
from shampoo_queue.contract import JobInfo
from tests.support.programs import require
from tests.support.servers import Server

ROOT = Path(__file__).parents[3]
README = ROOT / "examples" / "README.md"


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
        for command in re.findall(r"^shampoo init .*", README.read_text("utf-8"), re.MULTILINE):
            assert run([*shlex.split(command)[1:], "--url", queue.url]) == 0
        yield queue


@pytest.fixture
def terminals(shampoo: Shampoo) -> Terminals:
    return Terminals(shampoo.url)


def find_example(example: str) -> str:
    """Return an example's section of the README."""
    return README.read_text("utf-8").split(f"## [{example}]", 1)[1].split("\n## ", 1)[0]


def commands(example: str) -> tuple[str, str]:
    """Return the two commands in an example's README section."""
    (values,) = re.findall(r"```sh\n# terminal 1\n(.*)\n# terminal 2\n(.*)\n```", find_example(example))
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


@pytest.mark.integration
def test_in_batches_completes_every_job(shampoo: Shampoo, terminals: Terminals) -> None:
    (command,) = re.findall(r"^python -m examples\.in_batches.*$", README.read_text("utf-8"), re.MULTILINE)
    assert terminals.run(command.replace("10000", "1010")) == (0, ["1,010 jobs completed"])
    first = list_jobs(shampoo)[0]
    assert (first.state, first.attempts, first.result_ref) == ("completed", 1, f"{crc32(b'number 0'):08x}")


@pytest.mark.integration
def test_count_primes_matches_a_sieve(shampoo: Shampoo, terminals: Terminals) -> None:
    worker, producer = commands("count_primes.py")
    code, lines = run_with_worker(terminals, worker, producer.replace("500000", "60000"))
    expected = primes(60_000)
    assert (code, lines) == (0, [f"{len(expected):,} primes below 60,000, counted in 2 jobs"])
    values = [int(job.result or "") for job in list_jobs(shampoo, "default")]
    assert values == [sum(n // count_primes.CHUNK_SIZE == chunk for n in expected) for chunk in range(2)]


@pytest.mark.integration
def test_documents_of_a_new_tenant(tmp_path: Path) -> None:
    section = find_example("documents.py")
    init, work = re.findall(r"`(shampoo .*?)`", section)
    (commands,) = re.findall(r"```sh\n(.*?)```", section, re.DOTALL)
    with Server(require("redis-server"), tmp_path) as redis:  # the embedded server would grant each tenant by itself
        terminals = Terminals(redis.url)
        assert terminals.run(init)[0] == 0
        with terminals.open(work):
            status, lines = terminals.run(f"sh -ec {shlex.quote(commands)}")
    assert status == 0 and f"words: {len((ROOT / 'LICENSE').read_text('utf-8').split())}, pages: 1" in lines
    assert [batch["status"] for batch in json.loads(lines[-1])["batches"]] == ["completed"]


@pytest.mark.integration
def test_pipeline_creates_each_job_once_although_its_workers_are_killed(
    shampoo: Shampoo, terminals: Terminals, tmp_path: Path
) -> None:
    client, pages = shampoo.client(), {"acme": 120, "globex": 3}
    jobs = {}
    for tenant, count in pages.items():
        (tmp_path / tenant).write_text("two words\n" * 40 * count)
        jobs[tenant] = client.enqueue(kind="process", project=tenant, payload={"path": str(tmp_path / tenant)}).job_id
    work = "shampoo work tests.project.examples.killed_documents:app --burst --concurrency 1"
    for point in ("enqueue of acme 1", "process of acme 1", "count_words of acme 50", "process of acme 1"):
        assert terminals.run(f"env 'KILL_AT={point}' {work}")[0] == -signal.SIGKILL, point
        for job in shampoo.ops.held_by("principal", "default"):
            shampoo.ops.release(job.job_id, job.fence or 0)
    assert terminals.run(f"env KILL_AT=never {work}")[0] == 0
    for tenant, job_id in jobs.items():
        assert client.job(job_id).waiting_for == "approval"
        client.send(job_id, "approval", tenant == "acme")
    assert terminals.run(f"env KILL_AT=never {work}")[0] == 0
    summaries = {tenant: client.result(job_id, timeout=0) for tenant, job_id in jobs.items()}
    assert summaries == {"acme": "words: 9,600, pages: 120", "globex": "rejected"}
    created = Counter(event.project for event in shampoo.history(limit=1000) if event.event == "job.created")
    assert created == {tenant: count + 1 for tenant, count in pages.items()}
    assert [batch.status for batch in client.batches().batches] == ["completed"] * 2


@pytest.mark.parametrize("main", [count_primes.main, documents.main])
def test_usage_is_printed_without_arguments(main: Callable[[list[str]], object]) -> None:
    with pytest.raises(SystemExit, match=f"python -m {main.__module__} "):
        main([])
