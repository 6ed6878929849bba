"""What stands less safely than was asked is answered all the same, and the exit status tells."""

from __future__ import annotations

import pytest

from shampoo_queue import NotDurable
from tests.support.cli import Cli
from tests.support.queue import Queue

pytestmark = pytest.mark.parametrize("engine", ["embedded"], indirect=True)

SHORT = {"SHAMPOO_DURABILITY": "replicated:1", "SHAMPOO_DURABILITY_SECONDS": "0.01"}


@pytest.fixture
def cli(queue: Queue) -> Cli:
    queue.principal("c", "p", conductor=True)
    queue.principal("w", "p")
    queue.create(queue.shampoo.client("c"), project="p")
    return Cli(queue)


def test_a_claim_is_shown_with_its_fence(cli: Cli) -> None:
    ended = cli.run("call", "job_claim", "--as", "w", "--meta", env=SHORT)
    assert (ended.status, ended.json["result"]["claimed"]) == (3, True)
    assert ended.json["meta"]["fence"] > 0
    assert "unavailable: the write was applied but is not replicated:1" in ended.err


def test_a_token_is_shown(cli: Cli) -> None:
    first = cli.run("--json", "token", "issue", "w", env=SHORT)
    second = cli.run("--json", "token", "rotate", first.json["token_id"], env=SHORT)
    assert (first.status, second.status) == (3, 3)
    assert all(ended.json["token"].startswith("shq_") or ended.json["token"] for ended in (first, second))


def test_the_library_gives_what_the_call_would_have_given(queue: Queue) -> None:
    queue.principal("w", "p")
    with queue.connect(durability="replicated:1", durability_seconds=0.01) as shampoo:
        for call, kind in (
            (lambda: shampoo.registry.issue_token("w").token, str),
            (lambda: shampoo.registry.open_quorum("p", ["w"]), str),
            (lambda: shampoo.registry.add_task(), str),
            (lambda: shampoo.ops.pause_kind("k"), bool),
        ):
            with pytest.raises(NotDurable) as short:
                call()
            found = getattr(short.value.result, "token", short.value.result)
            assert isinstance(found, kind) and found
