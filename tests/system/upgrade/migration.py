"""Upgrade a profile that another source tree wrote, while that tree's processes are still connected.

Each version connects with its own ACL rules, and the new one also tries those of the old.
"""

import json
import re
import signal
from collections.abc import Iterator
from contextlib import closing
from datetime import datetime
from pathlib import Path
from typing import Any

import click
from redis.exceptions import ResponseError

from tests.support.servers import HOST, Server, free_port, valkey
from tests.system.upgrade.fleet import CLI, LOG_LINES, Fleet, UpgradeFailed, is_listening

SAMPLE = str(Path(__file__).with_name("sample.py"))
PREFIX = "shampoo:{default}:"
ROLES = ("client", "server", "operator")
OLD_SERVICES = ("old-worker", "old-pump", "old-server")
CREATE_JOB = (*CLI, "call", "job_create", "--kind=late", "--project=a")
IDLE_WORKER = (*CLI, "work", "--exec=true", "--kind=idle", "--burst")
REDIS_CLI_STATUS = ("FCALL", "shampoo_status", 1, "default")
OPTIONAL_PERMISSIONS = {"acl|dryrun", "config|get", "function|load", f"{PREFIX}cli"}


def read_schema(tree: Path) -> int:
    """Return the number of a source tree's storage schema."""
    source = (tree / "shampoo_queue/storage/keys.py").read_text()
    return int(re.findall(r"^SCHEMA = (\d+)", source, re.MULTILINE)[0])


def read_rule(tree: Path, role: str) -> list[str]:
    """Return the words of a source tree's ACL rule for a role."""
    rule = (tree / f"deploy/redis/{role}.acl").read_text().partition("#PASSWORD")[2]
    return rule.replace("PROFILE", "default").split()


def migrate(old: Path, new: Path, folder: Path) -> str:
    """Run the whole upgrade, and return a summary. Raises `UpgradeFailed`."""
    trees = {"old": old, "new": new}
    with Server(valkey(), folder, "--appendonly", "yes") as redis, closing(Fleet(trees, folder)) as fleet:
        migration = Migration(redis, fleet, trees, folder / "release")
        migration.start_old_version()
        old_schema, new_schema = read_schema(old), read_schema(new)
        if old_schema != new_schema:
            migration.check_before_upgrade()
        records = migration.upgrade(old_schema)
        if old_schema != new_schema:
            migration.check_old_processes(f"schema {new_schema}, but this process needs schema {old_schema}")
            migration.check_old_commands()
        if read_rule(old, "client") != read_rule(new, "client"):
            migration.check_old_rules()
        migration.replace_old_version()
        finished = migration.finish_jobs()
    stored = f"{len(records['jobs'])} jobs and {len(records['batches'])} batches"
    return f"{stored} read the same after the upgrade, and each of the {finished} unfinished jobs completed once"


class Migration:
    """The stages of one upgrade, in order."""

    def __init__(self, redis: Server, fleet: Fleet, trees: dict[str, Path], release: Path) -> None:
        self._redis = redis
        self._fleet = fleet
        self._release = release
        self._token = ""
        self._urls = {"admin": redis.url}
        for version, tree in trees.items():
            for role in ROLES:
                user = f"{version}-{role}-rule"
                redis.call("ACL", "SETUSER", user, "on", f">{user}", *read_rule(tree, role))
                self._urls[user] = redis.url.replace("redis://", f"redis://{user}:{user}@")

    def start_old_version(self) -> None:
        """Write the profile, start a busy worker, a pump and a server, and start a new server beside them."""
        self._token = self._run("old-write", "admin", SAMPLE, "write").split()[-1]
        self._run("old-scripts", "admin", *CLI, "scripts", "load")
        self._start("old-worker", "client", SAMPLE, "work", str(self._release))
        self._start("old-pump", "client", *CLI, "pump", "--as=fleet")
        self._serve("old-server")
        self._serve("new-server")
        self._wait_for_log("old-worker", "the job has started")
        self._fleet.wait_until(lambda: self._redis.call("HLEN", f"{PREFIX}heartbeats:fleet") == 2, "the pump runs")

    def check_before_upgrade(self) -> None:
        """The new version must refuse the profile, and name the remedy."""
        self._expect_error("new-status", "operator", "shampoo upgrade --profile default", *CLI, "status")
        self._expect_error("new-call", "new-server", "shampoo upgrade", *CREATE_JOB)
        self._expect_error("new-http-worker", "old-server", "upgrade the older", *IDLE_WORKER)

    def upgrade(self, old_schema: int) -> Any:
        """Upgrade twice, and return the records. The services are suspended, so that nothing else changes them."""
        self._fleet.send_signal([*OLD_SERVICES, "new-server"], signal.SIGSTOP)
        before = self._read_records("old-read")
        for job in before["jobs"].values():
            if job["attempts"] and old_schema == 8:
                job["start_by"] = None  # it had ended with the first attempt
            if job.get("waiting_for") and is_a_year_ahead(job):
                job["due_at"] = None  # a wait without a timeout is no longer shown as due
            if job["kind"] == "signing":
                job.pop("waiting_since", None)  # it becomes that of the earlier of its two waits
        self._run("new-upgrade", "operator", *CLI, "upgrade")
        keys = self._dump()
        self._run("new-upgrade", "operator", *CLI, "upgrade")
        self._expect_unchanged(keys, "the second upgrade")
        after = self._read_records("new-read")
        differences = list(find_differences(before, after))
        if differences:
            raise UpgradeFailed("\n".join(["records have changed:", *differences[:LOG_LINES]]))
        self._run("new-doctor", "operator", *CLI, "doctor")  # also reports obsolete keys, and those of the wrong type
        return after

    def check_old_processes(self, mismatch: str) -> None:
        """Whether they are still connected or start now, they must report the problem and change nothing."""
        keys = self._dump()
        self._release.touch()
        self._fleet.send_signal(OLD_SERVICES, signal.SIGCONT)
        for name in ("old-worker", "old-pump"):
            self._wait_for_log(name, mismatch)
        self._expect_error("old-call", "old-server", mismatch, *CREATE_JOB)
        self._expect_error("old-status", "operator", "supports only schema", *CLI, "status")
        self._expect_unchanged(keys, "the old processes")

        self._fleet.send_signal(["new-server"], signal.SIGCONT)
        self._expect_error("old-http-worker", "new-server", "upgrade the older", *IDLE_WORKER)

    def check_old_rules(self) -> None:
        """The old ACL must be refused, with the remedy."""
        self._expect_error("new-worker", "old-client-rule", "ACL may be outdated", *IDLE_WORKER, "--as=fleet")

    def check_old_commands(self) -> None:
        """The old redis-cli commands must be refused, with the remedy."""
        try:
            reply = self._redis.call(*REDIS_CLI_STATUS)
        except ResponseError as error:
            reply = str(error)
        if "shampoo scripts load" not in reply:
            raise UpgradeFailed(f"the old redis-cli commands replied: {reply}")

    def replace_old_version(self) -> None:
        """Kill the old processes. The new server and the new redis-cli commands must work."""
        self._fleet.send_signal(OLD_SERVICES, signal.SIGKILL)
        for name in OLD_SERVICES:
            self._fleet.wait(name)
        self._redis.call("ACL", "LOG", "RESET")
        self._run("new-scripts", "admin", *CLI, "scripts", "load")
        self._redis.call(*REDIS_CLI_STATUS)
        self._fleet.send_signal(["new-server"], signal.SIGCONT)
        self._run("new-call", "new-server", *CREATE_JOB)

    def finish_jobs(self) -> int:
        """Run the unfinished jobs and the schedules, and return the number of those jobs."""
        finished = int(self._run("new-finish", "operator", SAMPLE, "finish", self._urls["new-client-rule"]).split()[-1])
        self._fleet.stop(["new-server"])
        self._run("new-doctor", "operator", *CLI, "doctor")
        with self._redis.client(decode_responses=True) as client:
            denials: Any = client.acl_log(128)
        denied = {entry["object"] for entry in denials} - OPTIONAL_PERMISSIONS
        if denied:
            raise UpgradeFailed(f"the new ACL rules deny {sorted(denied)}")
        return finished

    def _start(self, name: str, route: str, *arguments: str) -> None:
        """Start a process of the version that begins its name. ``route`` is a role, a Redis user or a server's name."""
        click.echo(f"starting {name}", err=True)
        version = name.partition("-")[0]
        url = self._urls[f"{version}-{route}-rule" if route in ROLES else route]
        self._fleet.start(name, version, url, *arguments, token=self._token if url.startswith("http") else "")

    def _run(self, name: str, route: str, *arguments: str) -> str:
        self._start(name, route, *arguments)
        return self._fleet.finish(name)

    def _read_records(self, name: str) -> Any:
        return json.loads(self._run(name, "operator", SAMPLE, "read").splitlines()[-1])  # after any warnings

    def _serve(self, name: str) -> None:
        port = free_port()
        self._urls[name] = f"http://{HOST}:{port}"
        self._start(name, "server", *CLI, "serve", f"--port={port}")
        self._fleet.wait_until(lambda: is_listening(port), f"{name} listens")

    def _wait_for_log(self, name: str, text: str) -> None:
        self._fleet.wait_until(lambda: text in self._fleet.read_log(name), f"{name} logs {text!r}")

    def _expect_error(self, name: str, route: str, text: str, *arguments: str) -> None:
        self._start(name, route, *arguments)
        if not self._fleet.wait(name) or text not in self._fleet.read_log(name):
            raise UpgradeFailed(f"{name} did not fail with {text!r}\n{self._fleet.read_log(name)}")

    def _dump(self) -> dict[str, tuple[bytes, bool]]:
        """Return each key's value, and whether it is permanent."""
        with self._redis.client() as client:
            names = client.scan_iter(f"{PREFIX}*")
            keys: dict[str, Any] = {name.decode(): (client.dump(name), client.ttl(name) == -1) for name in names}
        return {name: entry for name, entry in keys.items() if entry[0] is not None}

    def _expect_unchanged(self, before: dict[str, tuple[bytes, bool]], cause: str) -> None:
        after = self._dump()
        changed = [name for name, entry in after.items() if before.get(name) != entry]
        deleted = [name for name, (_, is_permanent) in before.items() if is_permanent and name not in after]
        if changed or deleted:
            raise UpgradeFailed(f"{cause} changed {changed} and deleted {deleted}")


def is_a_year_ahead(job: dict[str, Any]) -> bool:
    """Return whether a job's record is due a year after its last change."""
    due_at = datetime.fromisoformat(job["due_at"] or job["changed_at"])
    return (due_at - datetime.fromisoformat(job["changed_at"])).days == 365


def find_differences(old: Any, new: Any, path: str = "") -> Iterator[str]:
    """Describe each value that two JSON documents disagree on. The new one may have more fields."""
    if isinstance(old, dict) and isinstance(new, dict):
        for name, value in old.items():
            yield from find_differences(value, new.get(name, "<missing>"), f"{path}/{name}")
    elif isinstance(old, list) and isinstance(new, list) and len(old) == len(new):
        for index, (old_item, new_item) in enumerate(zip(old, new, strict=True)):
            yield from find_differences(old_item, new_item, f"{path}/{index}")
    elif old != new:
        yield f"{path} was {old!r} and is {new!r}"
