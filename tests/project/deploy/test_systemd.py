"""The systemd units and the commands they start."""

import re
import shutil
import socket
import sys
from contextlib import closing
from pathlib import Path
from string import Template

import pytest

from tests.project.deploy.helpers import (
    DEPLOY,
    assert_no_denials,
    create_user,
    parse_command,
    read_rule,
    run,
    shutdown_seconds,
    spawn,
)
from tests.support.cli import Cli
from tests.support.deployment import read_directives
from tests.support.load import open_queue
from tests.support.programs import require
from tests.support.queue import Queue
from tests.support.servers import Server, valkey, wait_until

UNITS = DEPLOY / "systemd"
SERVICES = {"serve": "shampoo-serve@.service", "work": "shampoo-worker@.service", "pump": "shampoo-pump.service"}
SHAMPOO = Path(sys.executable).with_name("shampoo")
MAX_EXPOSURE = 1.5  # out of 10; a unit without sandboxing scores over 9
WORKER_MODULE = """
from shampoo_queue.worker import Job, Worker

worker = Worker()

@worker.handles("delivery")
def handle(job: Job) -> None:
    pass
"""


def read_settings(name: str) -> dict[str, str]:
    return dict(line.split("=", 1) for line in read_directives(UNITS / name) if "=" in line)


def expand_arguments(command: str, **overrides: str) -> list[str]:
    """Expand a service's ExecStart with the example environment. Raises `KeyError` for an undefined variable."""
    variables = read_settings("shampoo.env.example") | {"CREDENTIALS_DIRECTORY": "."} | overrides
    line = read_settings(SERVICES[command])["ExecStart"].replace("%i", "0")
    return Template(line).substitute(variables).split()[1:]


@pytest.mark.slow
def test_units_are_valid_and_sandboxed(tmp_path: Path) -> None:
    shutil.copytree(UNITS, tmp_path, dirs_exist_ok=True)
    services = [tmp_path / name for name in SERVICES.values()]
    for path in services:
        path.write_text(path.read_text("utf-8").replace("/opt/shampoo/bin/shampoo", str(SHAMPOO)), "utf-8")
    # Invalid settings only produce warnings, so the exit status is not enough.
    assert run(require("systemd-analyze"), "verify", *services, tmp_path / "shampoo.target") == ""
    for path in services:
        report = run(require("systemd-analyze"), "security", "--offline=yes", "--no-pager", path)
        (exposure,) = re.findall(r"Overall exposure level for \S+: ([\d.]+) ", report)
        assert float(exposure) <= MAX_EXPOSURE, path.name


@pytest.mark.parametrize("command", SERVICES)
def test_service_is_supervised_and_has_time_to_stop(command: str) -> None:
    settings = read_settings(SERVICES[command])
    arguments = expand_arguments(command, SHAMPOO_WORKER="examples.count_primes:app")
    assert parse_command(arguments) == command
    assert int(settings["TimeoutStopSec"]) >= shutdown_seconds(arguments)
    assert int(settings["WatchdogSec"]) > 0
    assert (settings["Type"], settings["KillMode"], settings["Restart"]) == ("notify", "mixed", "always")
    assert settings["PartOf"] == settings["WantedBy"] == "shampoo.target"
    assert settings["EnvironmentFile"] == "/etc/shampoo/shampoo.env"


def test_job_that_runs_out_of_memory_does_not_stop_the_worker() -> None:
    assert read_settings(SERVICES["work"])["OOMPolicy"] == "continue"


def test_configuration_error_prevents_a_restart(queue: Queue) -> None:
    result = Cli(queue).run(*expand_arguments("work", SHAMPOO_WORKER="no_such_module"))
    assert "no_such_module" in result.err
    assert result.status == int(read_settings(SERVICES["work"])["RestartPreventExitStatus"])


def wait_for_notification(manager: socket.socket, expected: bytes) -> None:
    while (message := manager.recv(100)) != expected:
        assert message == b"WATCHDOG=1"


@pytest.mark.slow
@pytest.mark.parametrize(("command", "role"), [("serve", "server"), ("work", "client"), ("pump", "client")])
def test_service_runs_with_its_acl_role_and_notifies_systemd(command: str, role: str, tmp_path: Path) -> None:
    (tmp_path / "mine.py").write_text(WORKER_MODULE)
    (tmp_path / "pump-secrets.json").write_text('{"*": null}')
    with (
        Server(valkey(), tmp_path) as server,
        closing(open_queue(server.url)) as queue,
        socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager,
    ):
        queue.principal("worker-1", "p")
        queue.principal("pump-1", "p")
        conductor = queue.principal("c", "p", conductor=True)
        manager.settimeout(60)
        manager.bind(str(tmp_path / "notify"))
        env = read_settings("shampoo.env.example") | {
            "SHAMPOO_URL": create_user(server, role, read_rule(role, queue.profile)),
            "SHAMPOO_PROFILE": queue.profile,
            "NOTIFY_SOCKET": manager.getsockname(),
            "WATCHDOG_USEC": "200000",
        }
        arguments = expand_arguments(command)
        with assert_no_denials(server), spawn(SHAMPOO, *arguments, env=env, cwd=tmp_path) as process:
            wait_for_notification(manager, b"READY=1")
            if role == "client":
                job = conductor.job_create(kind="delivery", project="p", payload='{"uri": "http://127.0.0.1:1/"}')
                wait_until(lambda: len(queue.events(job.job_id)) >= 3, "the job is claimed and handled")
            wait_for_notification(manager, b"WATCHDOG=1")
            process.terminate()
            wait_for_notification(manager, b"STOPPING=1")
            assert process.wait(timeout=60) == 0
