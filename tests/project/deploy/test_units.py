"""The systemd units: systemd accepts them, they give away little, and what they start behaves as they say."""

from __future__ import annotations

import os
import re
import shlex
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.project.deploy.programs import DEPLOY, TOP, check_line, program, run
from tests.support.queue import Queue
from tests.support.servers import free_port

UNITS = DEPLOY / "systemd"
SERVICES = sorted(path.name for path in UNITS.glob("*.service"))
SHAMPOO = Path(sys.executable).with_name("shampoo")
EXPOSED = 1.5  # of 10: what a service must be exposed to who talks to the network over sockets

redis7 = pytest.mark.parametrize("engine", ["redis7"], indirect=True)


@pytest.fixture
def units(tmp_path: Path) -> Path:
    """A copy of the units in which the program and its folder are those of this machine."""
    for path in (path for path in UNITS.rglob("*") if path.is_file()):
        copy = tmp_path / path.relative_to(UNITS)
        copy.parent.mkdir(exist_ok=True)
        copy.write_text(path.read_text("utf-8").replace("/opt/shampoo/bin/shampoo", str(SHAMPOO)), "utf-8")
    return tmp_path


def verify(units: Path) -> tuple[int, str]:
    names = [*SERVICES, "shampoo.target"]
    return run(program("systemd-analyze", "systemd"), "verify", *(units / name for name in names))


def test_systemd_accepts_every_unit(units: Path) -> None:
    assert verify(units) == (0, "")


@pytest.mark.parametrize(
    ("name", "old", "new"),
    [
        ("shampoo-worker@.service", "Restart=always", "Restart=allways"),
        ("shampoo-pump.service", "TimeoutStopSec=60", "TimeoutStopsSec=60"),
        ("shampoo-.service.d/hardening.conf", "ProtectSystem=strict", "ProtectSystem=very"),
    ],
)
def test_a_fault_in_a_unit_is_found(units: Path, name: str, old: str, new: str) -> None:
    text = (units / name).read_text("utf-8")
    assert old in text
    (units / name).write_text(text.replace(old, new), "utf-8")
    assert verify(units)[1] != ""


@pytest.mark.parametrize("name", SERVICES)
def test_a_service_is_exposed_to_little(units: Path, name: str) -> None:
    code, said = run(program("systemd-analyze", "systemd"), "security", "--offline=yes", "--no-pager", units / name)
    found = re.search(r"Overall exposure level for \S+: ([\d.]+) ", said)
    assert code == 0 and found, said
    assert float(found[1]) <= EXPOSED


def test_without_the_hardening_a_service_is_exposed(units: Path) -> None:
    (units / "shampoo-.service.d" / "hardening.conf").unlink()
    _, said = run(program("systemd-analyze", "systemd"), "security", "--offline=yes", "--no-pager", units / SERVICES[0])
    found = re.search(r"Overall exposure level for \S+: ([\d.]+) ", said)
    assert found and float(found[1]) > 9


def settings(name: str) -> dict[str, str]:
    """Read the settings of a unit; of those given more than once, the last."""
    lines = (UNITS / name).read_text("utf-8").splitlines()
    return dict(line.split("=", 1) for line in lines if "=" in line and not line.startswith("#"))


@pytest.mark.parametrize("name", SERVICES)
def test_a_stop_is_given_more_time_than_the_program_takes(name: str) -> None:
    found = settings(name)
    grace = re.search(r"--grace (\d+)", found["ExecStart"])
    assert grace and int(found["TimeoutStopSec"]) >= int(grace[1]) + 15
    assert found["KillMode"] == "mixed" and found["Restart"] == "always"


def test_the_example_names_every_variable_that_a_unit_uses() -> None:
    given = {name for name, _ in environment()}
    for name in SERVICES:
        asked = set(re.findall(r"\$\{?(\w+)", settings(name)["ExecStart"])) - {"CREDENTIALS_DIRECTORY"}
        assert asked <= given, name


def environment() -> Iterator[tuple[str, str]]:
    """Give the variables of the example."""
    for line in (UNITS / "shampoo.env.example").read_text("utf-8").splitlines():
        if line and not line.startswith("#"):
            name, _, value = line.partition("=")
            yield name, value


# What the units start ------------------------------------------------------------------------------------------


def command(name: str, env: Mapping[str, str], instance: str) -> list[str]:
    """Give the command line of a service, expanded as systemd does: $WORD becomes words, ${WORD} stays one."""
    words: list[str] = []
    for word in settings(name)["ExecStart"].replace("%i", instance).split():
        if re.fullmatch(r"\$\w+", word):
            words += shlex.split(env[word[1:]])
        else:
            words.append(re.sub(r"\$\{(\w+)\}", lambda found: env[found[1]], word))
    assert words[0] == "/opt/shampoo/bin/shampoo"
    return [str(SHAMPOO), *words[1:]]


def test_every_service_runs_a_command_that_there_is() -> None:
    variables = dict(environment()) | {"SHAMPOO_WORKER": "examples.count_primes:worker", "CREDENTIALS_DIRECTORY": "/x"}
    assert [check_line(command(name, variables, "8080")[1:]) for name in SERVICES] == ["pump", "serve", "work"]


@contextmanager
def started(name: str, env: dict[str, str], folder: Path, instance: str = "1") -> Iterator[subprocess.Popen[bytes]]:
    """Run what a unit starts, with its variables alone; kill it at the end if it still runs."""
    kept = {key: os.environ[key] for key in ("PATH", "HOME", "PYTHONPATH") if key in os.environ}
    process = subprocess.Popen(
        command(name, env, instance), env=kept | env, cwd=folder, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE
    )
    try:
        yield process
    finally:
        process.kill()
        process.communicate()


@contextmanager
def manager(folder: Path) -> Iterator[tuple[socket.socket, dict[str, str]]]:
    """Listen as a service manager does; give the socket, and the variables that lead to it."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as heard:
        heard.settimeout(60)
        heard.bind(str(folder / "notify"))
        yield heard, {"NOTIFY_SOCKET": str(folder / "notify"), "WATCHDOG_USEC": "200000"}


def await_notice(heard: socket.socket, wanted: bytes) -> None:
    """Wait for a notice; signs of life may come before it, and nothing else."""
    while (said := heard.recv(100)) != wanted:
        assert said == b"WATCHDOG=1"


@redis7
@pytest.mark.parametrize("name", ["shampoo-worker@.service", "shampoo-pump.service", "shampoo-serve@.service"])
def test_a_service_says_that_it_is_ready_lives_and_stops(name: str, queue: Queue, tmp_path: Path) -> None:
    queue.principal("worker-1", "p")
    queue.principal("pump-1", "p")
    (tmp_path / "mine.py").write_text(
        "from shampoo_queue.worker import Job, Worker\n\nworker = Worker()\n\n\n"
        '@worker.handles("k")\ndef handle(job: Job) -> None:\n    pass\n'
    )
    (tmp_path / "pump-secrets.json").write_text('{"*": null}')
    assert settings(name)["Type"] == "notify" and settings(name)["WatchdogSec"].isdecimal()
    own = {"SHAMPOO_URL": queue.engine.url, "SHAMPOO_PROFILE": queue.profile, "CREDENTIALS_DIRECTORY": str(tmp_path)}
    with (
        manager(tmp_path) as (heard, variables),
        started(name, dict(environment()) | own | variables, tmp_path, str(free_port())) as one,
    ):
        await_notice(heard, b"READY=1")
        await_notice(heard, b"WATCHDOG=1")
        one.send_signal(signal.SIGTERM)
        await_notice(heard, b"STOPPING=1")
        assert one.wait(timeout=60) == 0


@redis7
def test_wrong_usage_ends_with_the_status_that_prevents_a_restart(queue: Queue, tmp_path: Path) -> None:
    own = {"SHAMPOO_URL": queue.engine.url, "SHAMPOO_WORKER": "there_is_no_such_module"}
    with started("shampoo-worker@.service", dict(environment()) | own, tmp_path) as one:
        assert str(one.wait(timeout=60)) == settings("shampoo-worker@.service")["RestartPreventExitStatus"]


def test_every_service_belongs_to_the_target() -> None:
    for name in SERVICES:
        found = settings(name)
        assert found["PartOf"] == found["WantedBy"] == "shampoo.target", name
        assert found["EnvironmentFile"] == "/etc/shampoo/shampoo.env"
    assert (TOP / "deploy" / "systemd" / "shampoo-.service.d").is_dir()
