"""Entries edited by hand: whatever reads them gives an answer or one clear refusal, and never a defect."""

from __future__ import annotations

import random
from typing import Any

import pytest

from shampoo_queue.contract import EXTENSIONS, TOOLS
from shampoo_queue.contract.errors import CallError, ToolError
from shampoo_queue.operations.caller import Caller
from shampoo_queue.operations.tools import call_tool
from shampoo_queue.storage.keys import prefix
from tests.support.cli import Cli
from tests.support.sample_profile import SampleProfile
from tests.system.security.living import read

pytestmark = pytest.mark.parametrize("engine", ["embedded"], indirect=True)

VALUES = ("", "x", "-1", "1.5", " 7", "0x10", "1e999", "nan", "9" * 14, "9" * 400, "a\n\x1b[2J", b"\xff", "\0")


class Edited:
    """A rich profile of which one field of one hash is odd at a time."""

    def __init__(self, sample: SampleProfile, seed: int) -> None:
        self.sample, self.chance = sample, random.Random(seed)
        self.cli, self.saved = Cli(sample.queue), sample.save()
        self.hashes: dict[str, list[str]] = {}
        for key, (kind, _, _) in sorted(sample.queue.snapshot().items()):
            family, _, entry_id = key.removeprefix(prefix(sample.queue.profile)).partition(":")
            if kind == "hash":
                self.hashes.setdefault(family, []).append(entry_id)

    def edit(self, family: str = "", field: str = "", value: str | bytes = "") -> dict[str, str]:
        """Make the profile what it was, but for one field; give an id of each family, the edited entry's among them."""
        self.sample.load(self.saved)
        pick = self.chance.choice
        family = family or pick(sorted(self.hashes))
        ids = {name: pick(entry_ids) for name, entry_ids in self.hashes.items()}
        key = self.sample.key(family, *filter(None, [ids[family]]))
        field, value = field or pick(sorted(self.sample.command("HKEYS", key))), value or pick(VALUES)
        self.sample.command("HSET", key, field, value)
        self.what = f"{family} {field!r} is {value[:40]!r}"
        return ids

    def read(self, ids: dict[str, str]) -> None:
        """Read with every command: an answer, or one line that says what is wrong."""
        for line, ended in read(self.cli, ids):
            assert ended.status in (0, 1) or "has schema" in ended.err, f"{self.what}: {line}: {ended.err}"
            assert "internal" not in ended.err, f"{self.what}: {line}: {ended.err}"

    def call(self, ids: dict[str, str]) -> None:
        """Call every tool, those of the extensions too, on what was edited."""
        for tool in self.chance.sample([*TOOLS, *EXTENSIONS], len(TOOLS) + len(EXTENSIONS)):
            links = {f"{name}_id": ids[name] for name in ("job", "lane", "quorum")}
            given = dict(tool.example) | {name: entry_id for name, entry_id in links.items() if name in tool.example}
            said = self._heard(self.chance.choice(("worker", "boss", "star")), tool.name, given, tool in EXTENSIONS)
            assert "see the log" not in said, f"{self.what}: {tool.name}: {said}"

    def _heard(self, client_id: str, tool: str, given: dict[str, Any], extension: bool) -> str:
        try:
            if extension:
                self.sample.shampoo.execute(call_tool(Caller(client_id), tool, given, fence=1, extensions=True))
            else:
                self.sample.shampoo.client(client_id).call(tool, given)
        except CallError as error:
            return error.message
        return ""


def hold(sample: SampleProfile, seed: int, edits: int) -> None:
    edited = Edited(sample, seed)
    for _ in range(edits):
        ids = edited.edit()
        edited.read(ids)
        edited.call(ids)


def test_a_sample_of_edits_meets_no_defect(sample: SampleProfile) -> None:
    hold(sample, 1, 12)


@pytest.mark.parametrize(
    ("family", "field", "value"),
    [
        *((family, "last_event", "9" * 400) for family in ("job", "lane", "task")),
        ("profile", "drained", "9" * 400),
        ("job", "kind", b"\xff"),
        ("lane", "task_id", b"\xff"),
    ],
)
def test_what_no_move_could_have_written_is_read_all_the_same(
    sample: SampleProfile, family: str, field: str, value: str | bytes
) -> None:
    edited = Edited(sample, 1)
    ids = edited.edit(family, field, value)
    edited.read(ids)
    edited.call(ids)


@pytest.mark.parametrize("seq", ["a\n\x1b[2J", "\0", "9" * 400])
def test_a_job_whose_number_was_edited_ends_all_the_same(sample: SampleProfile, seq: str) -> None:
    client = sample.queue.principal("late", "p")
    claims = client.claim_many(2)
    for claim in claims:
        sample.command("HSET", sample.key("job", claim.job_id), "seq", seq)
    assert client.job_complete(job_id=claims[0].job_id, outcome="completed").state == "completed"
    assert not isinstance(client.complete_many([(claims[1], None)])[0], ToolError)


@pytest.mark.parametrize("seconds", ["x", "nan", "-1", "9" * 400])
def test_a_caller_is_answered_whatever_its_answers_are_kept_for(sample: SampleProfile, seconds: str) -> None:
    sample.command("HSET", sample.key("profile"), "replay_seconds", seconds)
    boss = sample.shampoo.client("boss")
    first, second = (boss.call("job_create", {"kind": "k", "project": "p"}, request_id="mine") for _ in range(2))
    assert first == second


@pytest.mark.parametrize("limit", ["x", "nan", "-1", "1.5", "9" * 400])
def test_a_limit_that_is_no_number_is_explained_as_it_is_claimed(sample: SampleProfile, limit: str) -> None:
    edited = Edited(sample, 1)
    edited.edit("limits", "build", limit)
    words = {edited.cli.done("explain", job_id)["reason"] for job_id in edited.hashes["job"]}
    assert "claimable" in words and "kind_full" not in words
    assert sample.shampoo.client("star").job_claim(kind="build")


@pytest.mark.slow
@pytest.mark.timeout(900)
@pytest.mark.parametrize("seed", range(2, 5))
def test_many_edits_meet_no_defect(sample: SampleProfile, seed: int) -> None:
    hold(sample, seed, 400)
