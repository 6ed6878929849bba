"""Upgrade a profile that another source tree wrote, while that tree's processes are still connected.

Each version connects with its own ACL rules, and the new one also tries those of the old.
"""

import json
import re
import signal
from collections.abc import Iterator
from datetime import datetime
from pathlib import Path
from typing import Any

from redis.exceptions import ResponseError

from tests.system.upgrade.deployment import PREFIX, REDIS_CLI_STATUS, Deployment, deploy, read_rule
from tests.system.upgrade.fleet import CLI, LOG_LINES, UpgradeFailed

SAMPLE = str(Path(__file__).with_name("sample.py"))
OLD_SERVICES = ("old-worker", "old-pump", "old-server")
CREATE_JOB = (*CLI, "call", "job_create", "--kind=late", "--project=a")
IDLE_WORKER = (*CLI, "work", "--exec=true", "--kind=idle", "--burst")


def read_schema(tree: Path) -> int:
    """Return the number of a source tree's storage schema."""
    source = (tree / "shampoo_queue/storage/keys.py").read_text()
    return int(re.findall(r"^SCHEMA = (\d+)", source, re.MULTILINE)[0])


def migrate(old: Path, new: Path, folder: Path) -> str:
    """Run the whole upgrade in a new folder, and return a summary. Raises `UpgradeFailed`."""
    with deploy({"old": old, "new": new}, folder) as deployment:
        migration = Migration(deployment, folder / "release")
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

    def __init__(self, deployment: Deployment, release: Path) -> None:
        self._deployment = deployment
        self._redis = deployment.redis
        self._fleet = deployment.fleet
        self._release = release

    def start_old_version(self) -> None:
        """Write the profile, start a busy worker, a pump and a server, and start a new server beside them."""
        self._deployment.token = self._deployment.run("old-write", "admin", SAMPLE, "write").split()[-1]
        self._deployment.run("old-scripts", "admin", *CLI, "scripts", "load")
        self._deployment.start("old-worker", "client", SAMPLE, "work", str(self._release))
        self._deployment.start("old-pump", "client", *CLI, "pump", "--as=fleet")
        self._deployment.serve("old-server")
        self._deployment.serve("new-server")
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
        self._deployment.run("new-upgrade", "operator", *CLI, "upgrade")
        keys = self._dump()
        self._deployment.run("new-upgrade", "operator", *CLI, "upgrade")
        self._expect_unchanged(keys, "the second upgrade")
        after = self._read_records("new-read")
        differences = list(find_differences(before, after))
        if differences:
            raise UpgradeFailed("\n".join(["records have changed:", *differences[:LOG_LINES]]))
        # It also reports obsolete keys, and those of the wrong type.
        self._deployment.run("new-doctor", "operator", *CLI, "doctor")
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
        self._deployment.run("new-scripts", "admin", *CLI, "scripts", "load")
        self._redis.call(*REDIS_CLI_STATUS)
        self._fleet.send_signal(["new-server"], signal.SIGCONT)
        self._deployment.run("new-call", "new-server", *CREATE_JOB)

    def finish_jobs(self) -> int:
        """Run the unfinished jobs and the schedules, and return the number of those jobs."""
        worker_url = self._deployment.urls["new-client-rule"]
        finished = int(self._deployment.run("new-finish", "operator", SAMPLE, "finish", worker_url).split()[-1])
        self._fleet.stop(["new-server"])
        self._deployment.run("new-doctor", "operator", *CLI, "doctor")
        self._deployment.check_denials()
        return finished

    def _read_records(self, name: str) -> Any:
        output = self._deployment.run(name, "operator", SAMPLE, "read")
        return json.loads(output.splitlines()[-1])  # after any warnings

    def _wait_for_log(self, name: str, text: str) -> None:
        self._fleet.wait_until(lambda: text in self._fleet.read_log(name), f"{name} logs {text!r}")

    def _expect_error(self, name: str, route: str, text: str, *arguments: str) -> None:
        self._deployment.start(name, route, *arguments)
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
