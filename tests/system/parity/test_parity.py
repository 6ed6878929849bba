"""Each interface behaves exactly like the synchronous Python client."""

import json
from collections.abc import Iterable
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

import jsonschema  # type: ignore[import-untyped]
import pytest

from shampoo_queue import contract
from tests.server.auth.issuer import AUDIENCE, ISSUER, Key, key_set
from tests.server.helpers import revoke
from tests.support.interfaces import (
    INTERFACES,
    UUID,
    Interface,
    OpenInterface,
    Outcome,
    iter_stored,
    normalize,
    spawn_server,
)
from tests.support.queue import Queue
from tests.system.parity.cases import SCENARIO, Case, boundary_cases, invalid_cases, populate

IN_PROCESS = ["asyncio", "cli", "http", "mcp-http", "mcp-http-2025"]
UNAUTHENTICATED = Outcome("unauthenticated", "unauthenticated")


def run_cases(interface: Interface, ids: dict[str, str], cases: Iterable[Case]) -> list[Outcome]:
    """Make the calls in order and check their codes."""
    outcomes = []
    for case in cases:
        outcome = interface.call(case.client_id, case.tool, case.encode_arguments(ids), **case.options)
        assert case.code in (None, outcome.code), f"{case}: {outcome}"
        outcomes.append(outcome)
    return outcomes


def record(interface: Interface, cases: Iterable[Case]) -> list[str]:
    """Run cases on a fresh profile. Return the normalized outcomes, history and stored data."""
    outcomes = run_cases(interface, populate(interface), cases)
    events = [dict(event) for event in interface.queue.shampoo.history(limit=1000) if event.event != "token.issued"]
    labels = {entry_id: f"entry {n}" for n, entry_id in enumerate(UUID.findall(json.dumps(events)))}

    def serialize(value: object) -> str:
        return normalize(value, lambda entry_id: labels.get(entry_id, entry_id))

    stored = [
        serialize([key, entry])
        for key, entry in iter_stored(interface.queue, "token", "tokens", "replay", "history", "journal")
    ]
    return [*(serialize(vars(outcome)) for outcome in outcomes), *map(serialize, events), *sorted(stored)]


@pytest.mark.parametrize(
    "name",
    [
        *IN_PROCESS,
        pytest.param("mcp-stdio", marks=pytest.mark.integration),  # starts a server for each principal
        pytest.param("mcp-stdio-2025", marks=pytest.mark.slow),
    ],
)
def test_scenario_has_the_same_results_and_effects(open_interface: OpenInterface, name: str) -> None:
    assert record(open_interface(name), SCENARIO) == record(open_interface("python"), SCENARIO)


@pytest.mark.costly
def test_scenario_covers_every_tool_and_matches_the_result_schemas(open_interface: OpenInterface) -> None:
    interface = open_interface("python")
    for case, outcome in zip(SCENARIO, run_cases(interface, populate(interface), SCENARIO), strict=True):
        if outcome.code == "ok":
            jsonschema.validate(outcome.result, contract.result_schema(contract.BY_NAME[case.tool]))
    assert {case.tool for case in SCENARIO if case.code == "ok"} == {tool.name for tool in contract.TOOLS}


@pytest.mark.slow
@pytest.mark.parametrize("name", ["cli", "http", "mcp-http", "mcp-stdio"])
def test_invalid_and_boundary_arguments_are_treated_alike(open_interface: OpenInterface, name: str) -> None:
    cases = [*invalid_cases(), *boundary_cases()]
    assert record(open_interface(name), cases) == record(open_interface("python"), cases)


@pytest.mark.slow
@pytest.mark.parametrize("name", [*IN_PROCESS, "mcp-stdio"])
def test_losing_access_takes_effect_on_an_open_connection(open_interface: OpenInterface, name: str) -> None:
    interface = open_interface(name)
    ids, queue = populate(interface), interface.queue
    assert interface.call("w", "lane_list").code == "ok"
    queue.shampoo.registry.disable_principal("w")
    before = queue.contents()
    for case in SCENARIO:
        # A token is checked before the arguments; a plain client ID is checked after them.
        if interface.uses_tokens or case.code not in ("invalid_argument", "unknown_tool"):
            outcome = interface.call("w", case.tool, case.encode_arguments(ids))
            if name == "cli":  # it goes on to name the principal
                outcome = replace(outcome, message=outcome.message.partition(": principal 'w' ")[0])
            assert outcome == UNAUTHENTICATED, str(case)
    assert queue.contents() == before

    queue.shampoo.registry.enable_principal("w")
    assert interface.call("w", "lane_list").code == "ok"
    if interface.uses_tokens:
        revoke(queue, interface.token("w"))
        assert interface.call("w", "lane_list") == UNAUTHENTICATED


@pytest.mark.integration
def test_jwts_work_over_http_and_mcp(queue: Queue, tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    key, forged_key = Key("k1", "RS256"), Key("k1", "RS256")
    (tmp_path / "keys.json").write_bytes(key_set(key))
    options = {"issuer": ISSUER, "audience": AUDIENCE, "keys": tmp_path / "keys.json", "profile": queue.profile}
    queue.principal("c", "", conductor=True)
    queue.principal("disabled")
    queue.shampoo.registry.disable_principal("disabled")
    jwts = {
        "valid": key.sign(sub="c"),
        "read-only": key.sign(sub="c", scope="openid tools:read"),
        "forged": forged_key.sign(sub="c"),
        "disabled": key.sign(sub="disabled"),
    }
    flags = [f"--jwt-{name}={value}" for name, value in options.items()]
    with spawn_server(queue, *flags) as (_, url), ExitStack() as cleanup:
        for name in ("http", "mcp-http", "mcp-http-2025"):
            call = INTERFACES[name](queue, url, cleanup, dict(jwts)).call
            assert call("valid", "job_create", '{"kind":"k"}', request_id=name).code == "ok"
            assert call("c", "job_create", '{"kind":"k"}', request_id=name).replayed  # with a built-in token
            assert call("read-only", "lane_list").code == "ok"
            assert call("read-only", "job_claim").code == "denied"
            for invalid in ("forged", "disabled"):
                assert call(invalid, "job_claim") == call(invalid, "no_such_tool") == UNAUTHENTICATED
    written = capfd.readouterr().err + repr(queue.snapshot())
    assert not [part for jwt in jwts.values() for part in jwt.split(".") if part in written]
