"""Access tokens as the Lua scripts check them.

Comparison timing is not tested: both sides are SHA-256 digests, which an attacker cannot choose byte by byte.
"""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any

import pytest

from shampoo_queue import Client
from shampoo_queue.contract import errors, tokens
from shampoo_queue.contract.errors import Unauthenticated
from shampoo_queue.operations.calls.caller import Operator
from shampoo_queue.operations.manage.controls import Controls
from shampoo_queue.operations.manage.registry import RegistryOperations
from shampoo_queue.storage import keys
from shampoo_queue.storage.protocol import Command, run_step
from shampoo_queue.transport import scripts
from tests.contract.helpers import MISSING, PROJECT, quorum_with, rejected
from tests.server.auth.helpers import (
    PRINCIPAL_FAULTS,
    TOKEN_FAULTS,
    connect_with,
    forge_credentials,
    parse_token,
    run_as,
)
from tests.support.queue import Clock, Queue
from tests.support.servers import wait_until


def list_calls(client: Client) -> list[Callable[[], Any]]:
    """Return a call of every tool and of the main client helpers."""
    job = {"job_id": MISSING}
    tools: dict[str, dict[str, Any]] = {
        "job_claim": {},
        "job_complete": job | {"outcome": "completed"},
        "job_create": {"kind": "k", "project": PROJECT},
        "job_release": job,
        "lane_create": {"quorum_id": MISSING},
        "lane_list": {},
        "lane_merge": {"lane_id": MISSING, "outcome": "merged"},
        "lane_review": {"lane_id": MISSING, "decision": "submit"},
        "lane_set_state": {"lane_id": MISSING, "state": "done"},
    }
    helpers = [lambda: client.job(MISSING), lambda: client.claim_wait(timeout=0), lambda: client.claim_many(2)]
    return [
        lambda tool=tool, arguments=arguments: client.call(tool, arguments) for tool, arguments in tools.items()
    ] + helpers


def assert_unauthenticated(queue: Queue, client: Client, caller: str = "") -> None:
    """Assert that every call, and with ``caller`` every script, is rejected without writing anything."""
    before = queue.contents()
    for call in list_calls(client):
        with pytest.raises(Unauthenticated) as error:
            call()
        assert (error.value.code, error.value.message) == ("unauthenticated", Unauthenticated.base_message)
    for script in scripts.library().scripts if caller else ():
        with pytest.raises(Unauthenticated):
            run_as(queue, script, caller)
    assert queue.contents() == before


@pytest.mark.parametrize("invalidate", TOKEN_FAULTS.values(), ids=TOKEN_FAULTS.keys())
def test_invalid_token_is_rejected_by_every_script(queue: Queue, clock: Clock, invalidate: Any) -> None:
    queue.principal("w", PROJECT)
    token = queue.shampoo.registry.issue_token("w", expires_seconds=1_000)
    client = connect_with(queue, token)
    assert client.lane_list().count == 0
    with invalidate(queue, clock, token):
        assert_unauthenticated(queue, client, str(parse_token(token)))


@pytest.mark.parametrize("invalidate", PRINCIPAL_FAULTS.values(), ids=PRINCIPAL_FAULTS.keys())
def test_token_of_an_invalid_principal_is_rejected(queue: Queue, clock: Clock, invalidate: Any) -> None:
    queue.principal("w", PROJECT)
    token = queue.shampoo.registry.issue_token("w")
    assert connect_with(queue, token).lane_list().count == 0
    with invalidate(queue, clock, token):
        assert_unauthenticated(queue, connect_with(queue, token))
        with pytest.raises(Unauthenticated):
            run_as(queue, "token_check", str(parse_token(token)))


@pytest.mark.costly
def test_forged_credential_is_rejected(queue: Queue, clock: Clock) -> None:
    queue.principal("w", PROJECT)
    token, other = (queue.shampoo.registry.issue_token("w") for _ in range(2))
    for credential in forge_credentials(token, other).values():
        assert_unauthenticated(queue, connect_with(queue, credential), str(credential))


@pytest.mark.costly
def test_client_id_cannot_impersonate_a_credential(queue: Queue, clock: Clock) -> None:
    queue.principal("w", PROJECT)
    token = queue.shampoo.registry.issue_token("w")
    for name in (str(parse_token(token)), "\0", "\0w", f"\0{token.token_id}"):
        for call in list_calls(queue.shampoo.client(name)):
            with pytest.raises(Unauthenticated):
                call()
    for caller in ("\0", "\0 ", "\0w", "\0\n", "\0" * 9, f"\0{token.token_id}", f"{parse_token(token)} "):
        for script in scripts.library().scripts:
            with pytest.raises(Unauthenticated):
                run_as(queue, script, caller)


def test_token_expires_at_the_exact_millisecond(queue: Queue, clock: Clock) -> None:
    queue.principal("w", PROJECT)
    client = connect_with(queue, queue.shampoo.registry.issue_token("w", expires_seconds=1))
    clock.advance(0.999)
    assert client.lane_list().count == 0
    clock.advance(0.001)
    rejected(queue, "unauthenticated", client.lane_list)


def test_role_and_grants_are_checked_on_every_call(queue: Queue, clock: Clock) -> None:
    registry = queue.shampoo.registry
    queue.principal("c", PROJECT, conductor=True)
    client = connect_with(queue, registry.issue_token("c"))
    job_id = client.job_create(kind="k", project=PROJECT).job_id
    registry.set_conductor("c", False)
    rejected(queue, "denied", client.job_create, kind="k", project=PROJECT)
    registry.set_conductor("c")
    registry.revoke("c", PROJECT)
    rejected(queue, "denied", client.job_create, kind="k", project=PROJECT)
    assert not client.job_claim()
    registry.grant("c", PROJECT)
    assert client.job_claim().job_id == job_id
    registry.disable_principal("c")
    rejected(queue, "unauthenticated", client.job_complete, job_id=job_id, outcome="completed")
    registry.enable_principal("c")
    assert client.job_complete(job_id=job_id, outcome="completed").state == "completed"


def run_scenario(queue: Queue, clock: Clock, boss: Client, executor: Client) -> list[tuple[Any, ...]]:
    """Use every tool and return the resulting events without their variable fields."""
    start = len(queue.shampoo.history(limit=1000))
    quorum = quorum_with(queue, "w")
    lane_id = boss.lane_create(quorum_id=quorum, assignee_client_id="w").lane_id
    first, second = (boss.job_create(kind="k", lane_id=lane_id, payload="x").job_id for _ in range(2))
    claim = executor.job_claim(lease_seconds=10)
    executor.renew(claim, lease_seconds=20)
    executor.job_release(job_id=first)
    clock.advance(1)
    for result in executor.claim_many(2):
        executor.complete(result)
    assert executor.job(second).state == "completed"
    boss.lane_set_state(lane_id=lane_id, state="in_progress")
    executor.lane_review(lane_id=lane_id, decision="submit")
    boss.lane_review(lane_id=lane_id, decision="approve")
    boss.lane_set_state(lane_id=lane_id, state="done")
    boss.lane_merge(lane_id=lane_id, outcome="merged", result_commit="abc")
    assert boss.lane_list(quorum_id=quorum).lanes[0].assignee == "w"
    names = {quorum: "Q", lane_id: "L", first: "1", second: "2"}
    variable = ("id", "at", "request_id", "digest", "entity_id", "fence")
    return [
        (names[event.entity_id], {name: value for name, value in event.items() if name not in variable})
        for event in queue.shampoo.history(after=start, limit=1000)
    ]


def test_token_calls_record_the_same_history_as_named_calls(queue: Queue, clock: Clock) -> None:
    boss, executor = queue.principal("c", PROJECT, conductor=True, holder="host/1"), queue.principal("w", PROJECT)
    named = run_scenario(queue, clock, boss, executor)
    issue = queue.shampoo.registry.issue_token
    with_tokens = run_scenario(queue, clock, connect_with(queue, issue("c"), "host/1"), connect_with(queue, issue("w")))
    assert with_tokens == named
    actors = {event["actor"] for _, event in with_tokens}
    assert actors == {"operator", "c", "w"}


def test_request_ids_are_scoped_to_the_principal(queue: Queue, clock: Clock) -> None:
    issue = queue.shampoo.registry.issue_token
    boss = queue.principal("c", PROJECT, conductor=True)
    queue.principal("d", PROJECT, conductor=True)
    arguments = {"kind": "k", "project": PROJECT}
    first, second, others = (connect_with(queue, issue(name)) for name in ("c", "c", "d"))
    result = first.call("job_create", arguments, request_id="r")
    for client in (first, second, boss):
        retry = client.call("job_create", arguments, request_id="r")
        assert (retry, retry.meta.replayed) == (result, True)
    assert others.call("job_create", arguments, request_id="r")["job_id"] != result["job_id"]
    with pytest.raises(errors.RequestIdReused):
        second.call("job_claim", {}, request_id="r")


@pytest.mark.parametrize("engine", ["embedded", "cluster"], indirect=True)
def test_waiter_with_a_token_is_woken(queue: Queue) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    queue.principal("w", PROJECT)
    client = connect_with(queue, queue.shampoo.registry.issue_token("w"))
    with ThreadPoolExecutor(1) as threads:
        result = threads.submit(client.claim_wait, timeout=30)
        wait_until(lambda: queue.command("ZCARD", queue.key("sleepers")) == 1, "the caller waits")
        ((_, fields),) = [value for key, value in queue.contents().items() if ":waiter:" in key]
        assert fields["client_id"] == "w"
        (job_id,) = queue.create(conductor, project=PROJECT)
        assert result.result(60).job_id == job_id


def test_revoked_token_cannot_wait(queue: Queue, clock: Clock) -> None:
    queue.principal("w", PROJECT)
    token = queue.shampoo.registry.issue_token("w")
    client = connect_with(queue, token)
    assert not client.claim_wait(timeout=0)
    queue.shampoo.registry.revoke_token(token.token_id)
    rejected(queue, "unauthenticated", client.claim_wait, timeout=5)


def test_token_check_needs_no_extra_round_trip(queue: Queue, clock: Clock) -> None:
    queue.principal("c", PROJECT, conductor=True)
    client = connect_with(queue, queue.shampoo.registry.issue_token("c"))
    for call in list_calls(client)[:9]:
        queue.command("CONFIG", "RESETSTAT")
        with suppress(*_AUTHENTICATED_ERRORS):
            call()
        commands = queue.command("INFO", "commandstats")
        assert b"cmdstat_fcall:calls=1," in commands
        assert b"cmdstat_eval:" not in commands and b"cmdstat_script" not in commands


_AUTHENTICATED_ERRORS = tuple(kind for code, kind in errors.TOOL_ERRORS.items() if code != "unauthenticated")


def test_token_operator_is_limited_by_role_and_grants(queue: Queue, clock: Clock) -> None:
    registry, run = queue.shampoo.registry, queue.shampoo.execute
    boss = queue.principal("c", PROJECT, "q", conductor=True)
    for name, grant in (("all", "*"), ("some", PROJECT), ("w", PROJECT), ("star", "*")):
        queue.principal(name, grant, conductor=name in ("all", "some"))
    issued = {name: registry.issue_token(name, scope="ops:write") for name in ("all", "some", "w", "star")}
    failed = {project: queue.create(boss, project=project)[0] for project in (PROJECT, "q")}
    for job_id in failed.values():
        queue.shampoo.ops.cancel(job_id, "enough")
    fence = 0  # the job was never claimed
    ops = {name: Controls(Operator(parse_token(token)), queue.profile) for name, token in issued.items()}
    registries = {
        name: RegistryOperations(Operator(parse_token(token)), queue.profile) for name, token in issued.items()
    }
    for name in ("w", "star"):
        for job_id in (*failed.values(), "none"):
            with pytest.raises(errors.Denied):
                run(ops[name].retry(job_id))
    with pytest.raises(errors.JobNotFound):
        run(ops["some"].retry(failed["q"]))
    with pytest.raises(errors.LeaseExpired):
        run(ops["some"].retry(failed[PROJECT], fence=fence + 1))
    run(ops["some"].retry(failed[PROJECT], fence=fence))
    run(ops["all"].retry(failed["q"]))
    assert [queue.shampoo.history(job_id)[-1].actor for job_id in failed.values()] == ["some", "all"]
    for name in ("some", "star"):
        with pytest.raises(errors.UnknownToken):
            run(registries[name].revoke_token(issued["w"].token_id))
    assert run(registries["some"].revoke_token(issued["some"].token_id))
    assert run(registries["all"].revoke_token(issued["w"].token_id))
    with pytest.raises(Unauthenticated):
        run(registries["some"].revoke_token(issued["w"].token_id))
    assert [entry.live for entry in registry.tokens()] == [True, False, False, True]


def read_token_index(queue: Queue, token_id: str) -> Any:
    """Read the global record that maps a token ID to its profile."""
    command = Command(("GET", keys.build_key(keys.GLOBAL_PROFILE, "token", token_id)), outside=True)
    return queue.shampoo.execute(run_step(command))


@pytest.mark.parametrize("engine", ["embedded", "cluster"], indirect=True)
def test_token_index_is_stored_outside_the_profile(queue: Queue, clock: Clock) -> None:
    queue.principal("w w", PROJECT)
    token = queue.shampoo.registry.issue_token("w w", scope="metrics")
    assert read_token_index(queue, token.token_id) == f"metrics {queue.profile} w w".encode()
    queue.shampoo.registry.revoke_token(token.token_id)
    assert read_token_index(queue, token.token_id)


def test_failed_issue_leaves_no_index_entry(queue: Queue, clock: Clock, monkeypatch: pytest.MonkeyPatch) -> None:
    token = tokens.mint()
    monkeypatch.setattr(tokens, "mint", lambda: token)
    rejected(queue, "unknown_principal", queue.shampoo.registry.issue_token, "nobody")
    assert read_token_index(queue, token[4:16]) is None


def test_both_tokens_are_valid_during_a_rotation_overlap(queue: Queue, clock: Clock) -> None:
    registry = queue.shampoo.registry
    queue.principal("w", PROJECT)
    old = registry.issue_token("w", scope="tools:read")
    new = registry.rotate_token(old.token_id, overlap_seconds=10, expires_seconds=60)
    assert (new.principal, new.scope, new.expires_at) == ("w", "tools:read", "2027-01-15T08:01:00.000Z")
    first, second = connect_with(queue, old), connect_with(queue, new)
    clock.advance(9.999)
    assert first.lane_list().count == second.lane_list().count == 0
    clock.advance(0.001)
    rejected(queue, "unauthenticated", first.lane_list)
    assert second.lane_list().count == 0
    rejected(queue, "token_not_live", registry.rotate_token, old.token_id)


def test_overlap_never_extends_a_token(queue: Queue, clock: Clock) -> None:
    registry = queue.shampoo.registry
    queue.principal("w", PROJECT)
    old = registry.issue_token("w", expires_seconds=5)
    registry.rotate_token(old.token_id, overlap_seconds=10**9)
    assert registry.tokens()[0].expires_at == "2027-01-15T08:00:05.000Z"
    gone = registry.issue_token("w")
    registry.rotate_token(gone.token_id, overlap_seconds=0)
    rejected(queue, "unauthenticated", connect_with(queue, gone).lane_list)


def test_retried_issue_creates_one_token(queue: Queue, clock: Clock) -> None:
    queue.principal("w", PROJECT)
    prefix = ("op", "h", "~abcdefghijkl.0.1", "abcdefghijkl.0", "d")
    arguments = (*prefix, "0" * 12, "w", "tools", "a" * 64, "5000", "", "0")
    _effect, expires_at = queue.run_script("token_issue", *arguments)
    before = queue.contents()
    assert queue.run_script("token_issue", *arguments) == [b"replayed", expires_at]
    assert queue.contents() == before


def test_tokens_are_listed_oldest_first(queue: Queue, clock: Clock) -> None:
    registry = queue.shampoo.registry
    queue.principal("w", PROJECT)
    issued = [registry.issue_token("w", scope=scope) for scope in ("tools", "metrics", "ops:read")]
    registry.revoke_token(issued[1].token_id)
    result = registry.tokens()
    assert [token.token_id for token in result] == [token.token_id for token in issued]
    assert [token.live for token in result] == [True, False, True]
    assert {token.principal for token in result} == {"w"}


def test_invalid_token_options_are_rejected(queue: Queue) -> None:
    registry = queue.shampoo.registry
    queue.principal("w", PROJECT)
    lifetimes: list[Any] = [0, -1, 1.5, True, "1", 315_360_001, 10**30]
    overlaps: list[Any] = [-1, 1.5, True, "1"]
    token_ids: list[Any] = ["", "x", "0" * 13, "\ud800", "*", 7, None]
    for lifetime in lifetimes:
        rejected(queue, "invalid_argument", registry.issue_token, "w", expires_seconds=lifetime)
    for scope in ("", "TOOLS", "tools ops:read", "*"):
        rejected(queue, "invalid_argument", registry.issue_token, "w", scope=scope)  # type: ignore[arg-type]
    for overlap in overlaps:
        rejected(queue, "invalid_argument", registry.rotate_token, "0" * 12, overlap_seconds=overlap)
    for token_id in token_ids:
        rejected(queue, "unknown_token", registry.revoke_token, token_id)
        rejected(queue, "unknown_token", registry.rotate_token, token_id)


@pytest.mark.parametrize("lifetime", [None, 3_600])
def test_rotation_keeps_the_lifetime_by_default(queue: Queue, clock: Clock, lifetime: int | None) -> None:
    registry = queue.shampoo.registry
    registry.add_principal("agent")
    old = registry.issue_token("agent", expires_seconds=lifetime)
    clock.advance(600)
    fresh = registry.issue_token("agent", expires_seconds=lifetime)
    for _ in range(2):  # the first rotation shortens the old token's life
        assert registry.rotate_token(old.token_id, overlap_seconds=60).expires_at == fresh.expires_at
