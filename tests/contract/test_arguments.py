"""Argument validation for all nine tools."""

from typing import Any

import pytest

from shampoo_queue import contract
from shampoo_queue.contract import BY_NAME, validate_arguments
from shampoo_queue.contract.errors import InvalidArgument
from tests.contract.argument_cases import EACH, EMPTY_IS_ABSENT, REQUIRED, TABLE, WIDE, Text
from tests.contract.helpers import (
    MISSING,
    PROJECT,
    add_roles,
    create_lane,
    quorum_with,
    rejected,
    rejected_identically,
    single_backend,
)
from tests.support.queue import Clock, Queue
from tests.support.records import read_lane

each_argument = pytest.mark.parametrize(("tool", "name"), EACH, ids=[f"{tool}.{name}" for tool, name in EACH])
each_tool = pytest.mark.parametrize("tool", TABLE)


def validation_error(tool: str, arguments: Any) -> str:
    """Return the message with which the arguments are rejected."""
    with pytest.raises(InvalidArgument) as caught:
        validate_arguments(BY_NAME[tool], arguments)
    assert caught.value.message.startswith("invalid argument: ")
    return caught.value.message


def test_cases_cover_every_argument() -> None:
    assert {tool: set(arguments) for tool, arguments in TABLE.items()} == {
        tool.name: set(tool.arguments.model_fields) for tool in contract.TOOLS
    }
    assert {tool: set(arguments) for tool, arguments in REQUIRED.items()} == {
        tool.name: set(tool.required) for tool in contract.TOOLS
    }


@each_argument
def test_valid_values_are_accepted(tool: str, name: str) -> None:
    for value in TABLE[tool][name].good():
        provided = validate_arguments(BY_NAME[tool], REQUIRED[tool] | {name: value}).provided()
        if value == "" and name in EMPTY_IS_ABSENT.get(tool, ()):
            assert name not in provided
        elif (tool, name) == ("lane_list", "limit"):
            assert provided[name] == max(1, min(int(value), 100))
        else:
            assert (type(provided[name]), provided[name]) == (type(value), value)


@each_argument
def test_error_names_the_invalid_argument(tool: str, name: str) -> None:
    for value in TABLE[tool][name].bad():
        message = validation_error(tool, REQUIRED[tool] | {name: value})
        assert name in message
        assert len(message) < 120
        assert message.isprintable()


@each_argument
def test_wrong_type_is_rejected(tool: str, name: str) -> None:
    others: list[Any] = [[], ["k"], {}, {"a": 1}, b"k", object(), 5.5, True]
    others += [5, 0] if isinstance(TABLE[tool][name], Text) else ["5", '"5"']
    for value in others:
        assert name in validation_error(tool, REQUIRED[tool] | {name: value})


@each_argument
def test_null_is_the_same_as_absent(tool: str, name: str) -> None:
    call: dict[str, Any] = dict(REQUIRED[tool])
    call.pop(name, None)
    if name in REQUIRED[tool]:
        assert (
            validation_error(tool, call)
            == validation_error(tool, call | {name: None})
            == f"invalid argument: {name} is required"
        )
    else:
        assert (
            validate_arguments(BY_NAME[tool], call | {name: None}).provided()
            == validate_arguments(BY_NAME[tool], call).provided()
        )


@each_tool
def test_unknown_argument_name_is_escaped(tool: str) -> None:
    names = [
        "Kind",
        "profile",
        "principal",
        "request_id",
        "fence",
        "holder",
        "model_config",
        "provided",
        "__class__",
        "",
        " ",
    ]
    for name in names:
        for value in (None, "x"):
            message = validation_error(tool, REQUIRED[tool] | {name: value})
            assert message == f"invalid argument: {tool} takes no argument '{name}'"
    odd: list[Any] = [
        "\x1b[31m",
        "\ud800",
        "a\nb",
        "'; drop",
        "`",
        '"',
        "\\",
        WIDE,
        "x" * 10_240,
        "\0",
        7,
        None,
        (1,),
        b"k",
    ]
    for name in odd:
        message = validation_error(tool, REQUIRED[tool] | {name: "x"})
        assert len(message) < 120
        assert message.replace("…", "").isascii()
        assert message.isprintable()
        assert message.count("'") == 2


@each_tool
def test_argument_of_another_tool_is_unknown(tool: str) -> None:
    everything = {name for arguments in TABLE.values() for name in arguments}
    for name in sorted(everything - TABLE[tool].keys()):
        assert f"'{name}'" in validation_error(tool, REQUIRED[tool] | {name: None})


@each_tool
@single_backend
def test_arguments_are_validated_before_authentication(queue: Queue, tool: str) -> None:
    callers = add_roles(queue) | {"nonsense": queue.shampoo.client("\ud800"), "long": queue.shampoo.client("x" * 129)}
    argument = next(iter(TABLE[tool]))
    calls: list[dict[str, Any]] = [{"no_such": 1}, {argument: ["x"]}, *([{}] if REQUIRED[tool] else [])]
    for arguments in calls:
        for caller in callers.values():
            rejected(queue, "invalid_argument", caller.call, tool, arguments)


@each_tool
@single_backend
def test_authentication_precedes_authorization_and_lookup(queue: Queue, tool: str) -> None:
    add_roles(queue)
    client_ids: list[Any] = [
        "unknown",
        "disabled",
        "",
        "WORKER",
        "worker ",
        "worker\n",
        "\ud800",
        "x" * 129,
        7,
        None,
        b"worker",
    ]
    for name in client_ids:
        caller = queue.shampoo.client(name)
        rejected(queue, "unauthenticated", caller.call, tool, REQUIRED[tool])


@single_backend
def test_validation_does_not_reveal_whether_an_id_exists(queue: Queue) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    (job_id,) = queue.create(conductor, project=PROJECT)
    lane_id, quorum_id = create_lane(queue, conductor), quorum_with(queue)
    for tool, name, real in (
        ("job_complete", "job_id", job_id),
        ("lane_merge", "lane_id", lane_id),
        ("lane_review", "lane_id", lane_id),
    ):
        calls = [
            REQUIRED[tool] | {name: known, "decision" if tool == "lane_review" else "outcome": "?"}
            for known in (real, MISSING, "")
        ]
        rejected_identically(queue, "invalid_argument", conductor, tool, calls)
    calls = [{"quorum_id": known, "repo": "\n"} for known in (quorum_id, MISSING, "")]
    rejected_identically(queue, "invalid_argument", conductor, "lane_create", calls)


@single_backend
def test_unknown_tool_is_reported_first(queue: Queue) -> None:
    callers = add_roles(queue)
    names: list[Any] = [
        "",
        "job_Claim",
        "job_claim ",
        "job-claim",
        "job.claim",
        "\0",
        "\ud800",
        "__init__",
        "x" * 10_240,
        7,
        None,
    ]
    for name in names:
        for role in ("unknown", "disabled", "worker", "conductor"):
            error = rejected(queue, "unknown_tool", callers[role].call, name, {"no_such": ["x"]})
            assert error.message.replace("…", "").isascii()
            assert len(error.message) < 100


@pytest.mark.parametrize("arguments", [[], ["k"], "", "kind", 0, 7, False, True, (), b"", {1}], ids=repr)
@single_backend
def test_arguments_must_be_an_object_or_absent(queue: Queue, arguments: Any) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    assert conductor.call("job_claim") == conductor.call("job_claim", {}) == conductor.call("job_claim", None)
    rejected(queue, "invalid_argument", conductor.call, "job_claim", arguments)


def test_longest_names_round_trip(queue: Queue, clock: Clock) -> None:
    kind, project, location = WIDE * 64, WIDE * 128, WIDE * 512
    conductor = queue.principal(WIDE * 128, project, conductor=True)
    quorum_id = quorum_with(queue, project=project)
    call = dict.fromkeys(("repo", "branch", "base_ref", "worktree"), location)
    lane_id = conductor.call("lane_create", call | {"quorum_id": quorum_id, "assignee_client_id": WIDE * 128})[
        "lane_id"
    ]
    conductor.lane_merge(lane_id=lane_id, outcome="skipped", result_commit=project)
    stored = read_lane(queue.shampoo, lane_id)
    assert stored.items() >= (call | {"assignee": WIDE * 128, "result_commit": project, "project": project}).items()
    job_id = conductor.job_create(kind=kind, project=project, lane_id=lane_id).job_id
    assert conductor.job_claim(kind=kind).model_dump()["job_id"] == job_id
    assert conductor.lane_list(project=project).count == 1


def test_largest_payload_round_trips(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    payload = "\0\r\n" + WIDE * ((1_048_576 - 4) // 4) + "x"
    assert len(payload.encode()) == 1_048_576
    conductor.job_create(kind="k", project=PROJECT, payload=payload)
    assert conductor.job_claim().payload == payload
    rejected(queue, "invalid_argument", conductor.job_create, kind="k", project=PROJECT, payload=payload + "x")


@single_backend
def test_lone_surrogates_are_rejected(queue: Queue) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    call = {"kind": "k", "project": PROJECT}
    for more in ({"payload": "\ud800"}, {"payload": "x" * 300_000 + "\udc00"}, {"\ud800": "x"}, {"kind": "\udfff"}):
        rejected(queue, "invalid_argument", conductor.call, "job_create", call | more)
