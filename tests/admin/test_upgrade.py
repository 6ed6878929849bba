"""`shampoo upgrade`, on profiles that are rewritten to schema 8. `make test-upgrade` uses real ones."""

from collections.abc import Iterator
from itertools import islice
from typing import Any

import pytest

from shampoo_queue import App, EngineError
from shampoo_queue.admin.upgrade import UpgradeConnection, upgrade_steps
from shampoo_queue.contract.errors import Unavailable
from shampoo_queue.storage.keys import SCHEMA, prefix
from shampoo_queue.transport import scripts
from tests.support.cli import Cli
from tests.support.http_server import RunningServer
from tests.support.queue import Queue

ENGINES = [
    "embedded",
    *(pytest.param(name, marks=pytest.mark.integration) for name in ("redis7", "evalsha", "cluster", "sentinel")),
]
RING_KEYS = 1_200  # more than two steps delete

pytestmark = pytest.mark.usefixtures("clock")  # so that a holder's pause expires at the same time after the upgrade


def fill(queue: Queue) -> None:
    """Create a ready job, a failed one that ran and one that did not, and pause a holder."""
    client = queue.principal("c", "p", conductor=True)
    _, cancelled, _ = queue.create(client, 3, project="p")
    client.fail(client.job_claim())
    client.cancel(cancelled)
    queue.shampoo.ops.pause("holder", "host:1")


def downgrade(queue: Queue) -> dict[str, Any]:
    """Rewrite what `fill` stored to schema 8, and return the contents from before."""
    contents = queue.contents()
    failed = queue.key("finished", "failed")
    never_ran = queue.key("finished", "never_ran")
    queue.command("ZUNIONSTORE", failed, 2, failed, never_ran)
    queue.command("DEL", never_ran)

    queue.command("HDEL", queue.key("profile"), "holder:host:1", "holders_due")
    queue.command("HSET", queue.key("profile"), "schema", 8, "drained", 1)
    queue.command("HSET", queue.key("drained"), "holder:host:1", 1)
    queue.command("HSET", queue.key("holder", "host:1"), "state", "drained")

    add_rings = "for n = 1, ARGV[2] do redis.call('ZADD', ARGV[1] .. 'ring:k' .. n, 1, 'p') end"
    queue.command("EVAL", add_rings, 1, queue.key("profile"), prefix(queue.profile), RING_KEYS)
    queue.command("HSET", queue.key("ring_cursors", "c"), "digest", 1)
    queue.command("SET", queue.key("turn", "kind p:k"), "1 2 5000", "EX", 120)
    return contents


@pytest.fixture
def expected(queue: Queue, clock: object) -> dict[str, Any]:
    """Make ``queue`` a profile of schema 8, and return what it should contain after an upgrade."""
    fill(queue)
    return downgrade(queue)


@pytest.fixture
def steps(queue: Queue, expected: dict[str, Any]) -> Iterator[Iterator[object]]:
    """An upgrade that the test advances."""
    with UpgradeConnection.connect(queue.engine.url, profile=queue.profile) as connection:
        yield upgrade_steps(connection)


@pytest.mark.parametrize("engine", ENGINES, indirect=True)
def test_upgrade_converts_a_profile_once(queue: Queue, expected: dict[str, Any]) -> None:
    for upgraded in (True, False):
        assert Cli(queue).done("upgrade") == {"profile": queue.profile, "schema": SCHEMA, "upgraded": upgraded}
        # Loading a script without Functions also stores the redis-cli commands.
        assert queue.contents() | {queue.key("cli"): None} == expected | {queue.key("cli"): None}
    assert not queue.shampoo.client("c", holder="host:1").job_claim()
    assert queue.shampoo.client("c", holder="host:2").job_claim()


@pytest.mark.parametrize("paused", ["profile", "project"])
def test_pauses_remain(queue: Queue, paused: str) -> None:
    fill(queue)
    if paused == "profile":
        queue.shampoo.ops.pause_profile("upgrading")
    else:
        queue.shampoo.ops.pause("project", "p")
    expected = downgrade(queue)
    Cli(queue).done("upgrade")
    assert queue.contents() == expected


def test_empty_profile_stays_empty(queue: Queue) -> None:
    before = queue.contents()  # the fake clock
    result = Cli(queue).run("upgrade")
    assert (result.status, result.json["upgraded"]) == (0, False)
    assert "has no events yet" in result.err
    assert queue.contents() == before


@pytest.mark.parametrize("schema", [7, SCHEMA + 1])
def test_other_schemas_are_rejected(queue: Queue, schema: int) -> None:
    fill(queue)
    queue.command("HSET", queue.key("profile"), "schema", schema)
    before = queue.contents()
    result = Cli(queue).run("upgrade")
    assert result.status == 3
    assert "install the version that wrote it" in result.err
    assert queue.contents() == before
    queue.command("HSET", queue.key("profile"), "schema", SCHEMA)


def test_interrupted_upgrade_admits_nobody_until_it_is_repeated(
    queue: Queue, expected: dict[str, Any], steps: Iterator[object]
) -> None:
    next(steps)
    assert any(":ring:" in key for key in queue.contents()), "one step must not do all the work"
    assert queue.command("HGET", queue.key("profile"), "schema") == b"809"
    with pytest.raises(EngineError, match=f"has not finished.*shampoo upgrade --profile {queue.profile}"):
        queue.connect()
    with pytest.raises(Unavailable, match=r"has not finished.*shampoo upgrade"):
        queue.shampoo.client("c").job_claim()
    assert Cli(queue).done("upgrade")["upgraded"]
    assert queue.contents() == expected


def test_overtaken_upgrade_leaves_the_new_keys_alone(queue: Queue, steps: Iterator[object]) -> None:
    next(steps)
    Cli(queue).done("upgrade")
    turn = queue.key("turn", "kind k")
    queue.command("HSET", turn, "p:k", 1)
    list(steps)
    assert queue.command("DEL", turn) == 1


def test_upgrade_stops_if_a_failover_loses_its_start(queue: Queue, steps: Iterator[object]) -> None:
    next(steps)
    queue.command("HSET", queue.key("profile"), "schema", 8)
    with pytest.raises(Unavailable, match="shampoo upgrade"):
        next(steps)
    assert Cli(queue).done("upgrade")["upgraded"]


def test_keys_that_a_pass_missed_are_deleted(queue: Queue, expected: dict[str, Any], steps: Iterator[object]) -> None:
    list(islice(steps, 2))
    for number in range(50):  # some are behind the cursor, as they could be on a new primary
        queue.command("ZADD", queue.key("ring", f"late{number}"), 1, "p")
    list(steps)
    assert queue.contents() == expected


def test_other_profiles_are_untouched(queue: Queue, expected: dict[str, Any]) -> None:
    other = Queue(queue.engine)
    fill(other)
    downgrade(other)
    before = other.contents()
    Cli(queue).done("upgrade")
    assert other.contents() == before
    other.close()


@pytest.mark.usefixtures("expected")
def test_stored_redis_cli_commands_are_replaced(queue: Queue) -> None:
    queue.command("SET", queue.key("cli"), "the previous version's")
    Cli(queue).done("upgrade")
    assert queue.command("GET", queue.key("cli")).decode() == scripts.library().cli_script


@pytest.mark.costly
@pytest.mark.usefixtures("expected")
def test_everything_else_names_the_command(queue: Queue) -> None:
    command = f"shampoo upgrade --profile {queue.profile}"
    with pytest.raises(EngineError, match=command):
        queue.connect()
    with pytest.raises(EngineError, match=command):
        App(queue.engine.url, profile=queue.profile).client.job_claim()
    for arguments in (["status"], ["doctor", "--repair"], ["work", "--exec=true", "--kind=k", "--as=c"]):
        result = Cli(queue).run(*arguments)
        assert result.status == 3
        assert command in result.err
    Cli(queue).done("scripts", "load")  # an upgrade may need the library
    Cli(queue).done("upgrade")


def test_server_needs_no_restart(queue: Queue, caplog: pytest.LogCaptureFixture) -> None:
    fill(queue)
    token = queue.shampoo.registry.issue_token("c").token
    downgrade(queue)
    with RunningServer(queue.engine.url) as server:
        response = server.call("job_claim", {}, token)
        assert response.error == (503, "unavailable")
        assert b"shampoo upgrade" in response.body
        assert f"shampoo upgrade --profile {queue.profile}" in caplog.text
        over_http = Cli(queue).run("upgrade", env={"SHAMPOO_URL": server.url, "SHAMPOO_TOKEN": token})
        assert over_http.error == "2 configuration"
        Cli(queue).done("upgrade")
        assert server.call("job_claim", {}, token).status == 200
