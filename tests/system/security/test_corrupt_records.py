"""A hand-edited record leads to a result or a clear error, never to a crash."""

import random

import pytest

from shampoo_queue import JobOutcome
from shampoo_queue.contract import ALL_TOOLS, EXTENSIONS
from shampoo_queue.contract.errors import CallError, ToolError
from shampoo_queue.operations.calls.caller import Caller
from shampoo_queue.operations.tools import call_tool
from shampoo_queue.storage.keys import prefix
from tests.support.cli import Cli
from tests.support.sample_profile import SampleProfile
from tests.system.security.helpers import run_read_commands

pytestmark = pytest.mark.slow

HUGE = "9" * 400
VALUES = ("", "x", "-1", "1.5", " 7", "0x10", "1e999", "nan", "9" * 14, HUGE, "a\n\x1b[2J", b"\xff", "\0")
invalid_numbers = pytest.mark.parametrize("value", ["x", "nan", "-1", "1.5", "\0", pytest.param(HUGE, id="huge")])


def list_hashes(sample: SampleProfile) -> dict[str, list[str]]:
    """Return the IDs of all hashes by key family."""
    hashes: dict[str, list[str]] = {}
    for key, (kind, _) in sorted(sample.queue.contents().items()):
        family, _, entry_id = key.removeprefix(prefix(sample.queue.profile)).partition(":")
        if kind == "hash":
            hashes.setdefault(family, []).append(entry_id)
    return hashes


def corrupt_and_use(sample: SampleProfile, rng: random.Random, family: str, field: str, value: str | bytes) -> None:
    """Overwrite a field (a random one if empty) of a random hash, then run every read command and every tool."""
    ids = {name: rng.choice(entry_ids) for name, entry_ids in list_hashes(sample).items()}
    key = prefix(sample.queue.profile) + family
    if not sample.command("EXISTS", key):  # an empty ID is either a singleton key or the untagged project
        key += f":{ids[family]}"
    field = field or rng.choice(sorted(sample.command("HKEYS", key)))
    sample.command("HSET", key, field, value)
    edit = f"{family} {field!r} = {value[:40]!r}"

    for command, result in run_read_commands(sample.queue, ids):
        assert result.status in (0, 1) or "schema" in result.err, (edit, command, result.err)
        assert "internal" not in result.err, (edit, command, result.err)
    targets = {f"{noun}_id": ids[noun] for noun in ("job", "lane", "quorum")}
    for tool in rng.sample(ALL_TOOLS, len(ALL_TOOLS)):
        arguments = {name: targets.get(name, example) for name, example in tool.example.items()}
        caller, fence = Caller(rng.choice(("worker", "boss", "star"))), 1 if tool in EXTENSIONS else None
        try:
            sample.shampoo.execute(call_tool(caller, tool.name, arguments, fence=fence))
        except CallError as error:
            assert "see the log" not in error.message, (edit, tool.name)  # noqa: PT017 (success is fine too)


def test_random_corruption(sample: SampleProfile) -> None:
    rng, saved = random.Random(1), sample.save()
    for family in list(list_hashes(sample)) * 3:
        sample.load(saved)
        corrupt_and_use(sample, rng, family, "", rng.choice(VALUES))


@pytest.mark.parametrize(
    ("family", "field", "value"),
    [
        *((family, "last_event", HUGE) for family in ("job", "lane", "task")),
        ("profile", "drained", HUGE),
        ("job", "kind", b"\xff"),
        ("lane", "task_id", b"\xff"),
    ],
    ids=lambda value: value[:10],
)
def test_huge_number_or_invalid_utf8(sample: SampleProfile, family: str, field: str, value: str | bytes) -> None:
    corrupt_and_use(sample, random.Random(1), family, field, value)


@invalid_numbers
def test_job_with_an_invalid_size_can_be_completed(sample: SampleProfile, value: str) -> None:
    client = sample.queue.principal("late", "p")
    claims = client.claim_many(2)
    for claim in claims:
        sample.command("HSET", sample.key("job", claim.job_id), "bytes", value)
    assert client.job_complete(job_id=claims[0].job_id, outcome="completed").state == "completed"
    assert not isinstance(client.finish_many([JobOutcome(claims[1], "completed")])[0], ToolError)


@invalid_numbers
def test_retry_is_replayed_despite_invalid_replay_seconds(sample: SampleProfile, value: str) -> None:
    sample.command("HSET", sample.key("profile"), "replay_seconds", value)
    boss = sample.shampoo.client("boss")
    first, second = (boss.call("job_create", {"kind": "k", "project": "p"}, request_id="mine") for _ in range(2))
    assert first == second


@invalid_numbers
def test_claim_and_explain_both_ignore_an_invalid_kind_limit(sample: SampleProfile, value: str) -> None:
    sample.command("HSET", sample.key("limits"), "build", value)
    reasons = {Cli(sample.queue).done("explain", job_id)["reason"] for job_id in list_hashes(sample)["job"]}
    assert "claimable" in reasons and "kind_full" not in reasons
    assert sample.shampoo.client("star").job_claim(kind="build")
