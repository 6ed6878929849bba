"""Each choice in the repair guide does what it says, after a restart has dropped writes and the queue has run on.

Only some servers drop writes, such as Redis 7.0. The others must come through the same steps with all their data.
"""

import re
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.conftest import program
from tests.project.docs.pages import find_commands, find_section
from tests.support.cli import Cli
from tests.support.load import open_queue
from tests.support.servers import Server, wait_until

pytestmark = pytest.mark.integration

PAGE = "docs/how-to/repair.md"
HEADING = "Get back writes that a restart dropped"
ADMIN = "user admin on >secret ~* &* +@all"
OLD_PAYLOADS = [f"old-{number}" for number in range(20)]
# The jobs that are created after the loss. The first is a lost job that someone has created again.
LATER_PAYLOADS = ["old-0", "new"]


class Incident:
    """A server whose user `default` has no rights, and a queue on it."""

    def __init__(self, binary: str, folder: Path) -> None:
        self.users = folder / "users.acl"
        self.users.write_text(f"{ADMIN}\nuser default off\n")
        self.server = Server(binary, folder, "--appendonly", "yes", "--aclfile", str(self.users))
        self.server.username = "admin"
        self.server.password = "secret"
        self.server.start()
        self.queue = open_queue(f"redis://admin:secret@{self.server.host}:{self.server.port}")
        self.client = self.queue.principal("c", "", conductor=True)
        self.has_dropped_writes = False
        self.completed: list[str] = []  # the payload of each run

    def drop_writes(self) -> None:
        """Revoke a token, create the old jobs and restart."""
        token = self.queue.shampoo.registry.issue_token("c")
        # The rewrite saves the live token in a snapshot, which every server loads. Only later writes can be dropped.
        self.rewrite("BGREWRITEAOF")
        self.queue.shampoo.registry.revoke_token(token.token_id)
        for payload in OLD_PAYLOADS:
            self.client.enqueue(kind="k", payload=payload)
        self.server.restart()
        self.has_dropped_writes = not self.server.call("KEYS", self.queue.key("job", "*"))

    def use_queue(self) -> None:
        """Run one job, and leave another waiting."""
        repeated, new = LATER_PAYLOADS
        # Empty the queue of the old jobs' kind. If those jobs come back later, claims miss them until the repair.
        self.client.enqueue(kind="k", payload=repeated)
        self.run_jobs()
        self.client.enqueue(kind="other", payload=new)

    def rewrite(self, command: str) -> None:
        """Run a command that rewrites the append-only file, and let it finish."""
        self.server.call(command)
        wait_until(lambda: not self.server.call("INFO", "persistence")["aof_rewrite_in_progress"], "the rewrite ends")

    def restart_with_rights(self) -> None:
        self.users.write_text(f"{ADMIN}\nuser default off ~* &* +@all\n")
        self.server.restart()

    def run_jobs(self) -> None:
        """Complete every job that can be claimed."""
        while claim := self.client.job_claim():
            self.client.complete(claim)
            self.completed.append(claim.payload)

    def is_token_live(self) -> bool:
        (token,) = self.queue.shampoo.registry.tokens()
        return token.live

    def doctor_finds_problems(self) -> bool:
        result = Cli(self.queue).run("doctor")
        assert result.status in (0, 1), result.err
        return result.status == 1

    def close(self) -> None:
        self.queue.shampoo.close()
        self.server.stop()


@pytest.fixture(params=["redis", "valkey"])
def incident(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Incident]:
    with closing(Incident(program(request.param), tmp_path)) as incident:
        incident.drop_writes()
        incident.use_queue()
        yield incident


def find_in_guide(pattern: str) -> str:
    """Return what a pattern captures in the guide's section."""
    text = " ".join(find_section(PAGE, HEADING).split())
    match = re.search(pattern, text)
    assert match, pattern
    return match[1]


def test_sign_shows_whether_writes_were_dropped(incident: Incident) -> None:
    field = find_in_guide(r"One sign is `(\w+)` above 0 in the primary's `INFO stats`")
    shows_sign = incident.server.call("INFO", "stats")[field] > 0
    assert shows_sign == incident.has_dropped_writes


def test_restart_and_repair_get_the_jobs_back(incident: Incident) -> None:
    choice = find_in_guide(r"- To get the lost jobs back, or if you are unsure, (.*?)\.")
    assert choice == "restart with those rights, and then [repair](#repair) the queue"

    incident.restart_with_rights()
    for command in find_commands(PAGE, "shampoo", heading="Repair"):
        Cli(incident.queue).run(*command)
    incident.run_jobs()

    assert sorted(incident.completed) == sorted(OLD_PAYLOADS + LATER_PAYLOADS)
    assert not incident.is_token_live()
    assert incident.doctor_finds_problems() == incident.has_dropped_writes


def test_rewrite_gives_the_jobs_up(incident: Incident) -> None:
    incident.rewrite(find_in_guide(r"To give up the lost jobs for good, run `(\w+)`, and let it finish"))
    incident.restart_with_rights()
    incident.run_jobs()

    kept = [] if incident.has_dropped_writes else OLD_PAYLOADS
    assert incident.completed == kept + LATER_PAYLOADS
    assert incident.is_token_live() == incident.has_dropped_writes
    assert not incident.doctor_finds_problems()
