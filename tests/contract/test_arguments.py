"""The arguments of all nine tools: what is the same as absent, what is refused, and where the limits are."""

from __future__ import annotations

from typing import Any

import pytest

from shampoo_queue import contract
from shampoo_queue.contract import BY_NAME, validate_arguments
from shampoo_queue.contract.errors import InvalidArgument
from tests.contract.argument_cases import EACH, EMPTY_IS_ABSENT, REQUIRED, TABLE, WIDE, Text
from tests.contract.helpers import MISSING, PROJECT, add_roles, create_lane, quorum_with, rejected, rejected_identically
from tests.support.queue import Clock, Queue
from tests.support.records import read_lane

# What is refused here never reaches an engine, so that one of them stands for all.
on_one_engine = pytest.mark.parametrize("engine", ["memory"], indirect=True)


each_argument = pytest.mark.parametrize(("tool", "name"), EACH, ids=[f"{tool}.{name}" for tool, name in EACH])
each_tool = pytest.mark.parametrize("tool", TABLE)


def complaint(tool: str, arguments: Any) -> str:
    """Give the sentence with which a call's arguments are refused."""
    with pytest.raises(InvalidArgument) as caught:
        validate_arguments(BY_NAME[tool], arguments)
    assert caught.value.message.startswith("invalid argument: ")
    return caught.value.message


def test_the_table_here_names_every_argument() -> None:
    assert {tool: set(arguments) for tool, arguments in TABLE.items()} == {
        tool.name: set(tool.arguments.model_fields) for tool in contract.TOOLS
    }
    assert {tool: set(arguments) for tool, arguments in REQUIRED.items()} == {
        tool.name: set(tool.required) for tool in contract.TOOLS
    }


@each_argument
def test_what_is_within_the_limits_is_accepted(tool: str, name: str) -> None:
    for value in TABLE[tool][name].good():
        given = validate_arguments(BY_NAME[tool], REQUIRED[tool] | {name: value}).provided()
        if value == "" and name in EMPTY_IS_ABSENT.get(tool, ()):
            assert name not in given
        elif (tool, name) == ("lane_list", "limit"):
            assert given[name] == max(1, min(int(value), 100))
        else:
            assert (type(given[name]), given[name]) == (type(value), value)


@each_argument
def test_what_is_beyond_the_limits_is_refused_by_name(tool: str, name: str) -> None:
    for value in TABLE[tool][name].bad():
        message = complaint(tool, REQUIRED[tool] | {name: value})
        assert name in message
        assert len(message) < 120
        assert message.isprintable()


@each_argument
def test_a_value_of_another_type_is_refused(tool: str, name: str) -> None:
    others: list[Any] = [[], ["k"], {}, {"a": 1}, b"k", object(), 5.5, True]
    others += [5, 0] if isinstance(TABLE[tool][name], Text) else ["5", '"5"']
    for value in others:
        assert name in complaint(tool, REQUIRED[tool] | {name: value})


@each_argument
def test_null_is_the_same_as_absent(tool: str, name: str) -> None:
    call: dict[str, Any] = dict(REQUIRED[tool])
    call.pop(name, None)
    if name in REQUIRED[tool]:
        assert complaint(tool, call) == complaint(tool, call | {name: None}) == f"invalid argument: {name} is required"
    else:
        assert (
            validate_arguments(BY_NAME[tool], call | {name: None}).provided()
            == validate_arguments(BY_NAME[tool], call).provided()
        )


@each_tool
def test_an_unknown_argument_is_named_safely(tool: str) -> None:
    names = [
        "Kind",
        "profile",
        "client_id",
        "request_id",
        "fence",
        "holder",
        "model_config",
        "given",
        "__class__",
        "",
        " ",
    ]
    for name in names:
        for value in (None, "x"):
            message = complaint(tool, REQUIRED[tool] | {name: value})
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
        message = complaint(tool, REQUIRED[tool] | {name: "x"})
        assert len(message) < 120
        assert message.replace("…", "").isascii()
        assert message.isprintable()
        assert message.count("'") == 2


@each_tool
def test_an_argument_of_another_tool_is_unknown(tool: str) -> None:
    everything = {name for arguments in TABLE.values() for name in arguments}
    for name in sorted(everything - TABLE[tool].keys()):
        assert f"'{name}'" in complaint(tool, REQUIRED[tool] | {name: None})


@on_one_engine
@each_tool
def test_arguments_come_before_the_caller_and_the_role(queue: Queue, tool: str) -> None:
    callers = add_roles(queue) | {"nonsense": queue.shampoo.client("\ud800"), "long": queue.shampoo.client("x" * 129)}
    some = next(iter(TABLE[tool]))
    calls: list[dict[str, Any]] = [{"no_such": 1}, {some: ["x"]}, *([{}] if REQUIRED[tool] else [])]
    for arguments in calls:
        for caller in callers.values():
            rejected(queue, "invalid_argument", caller.call, tool, arguments)


@on_one_engine
@each_tool
def test_the_caller_comes_before_the_role_and_the_entry(queue: Queue, tool: str) -> None:
    callers = add_roles(queue)
    strangers: list[Any] = [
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
    for name in strangers:
        caller = queue.shampoo.client(name)
        rejected(queue, "unauthenticated", caller.call, tool, REQUIRED[tool])
    del callers


@on_one_engine
def test_whether_an_entry_exists_never_matters_to_its_arguments(queue: Queue) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    (job_id,) = queue.create(conductor, project=PROJECT)
    lane_id, quorum_id = create_lane(queue, conductor), quorum_with(queue)
    for tool, name, real in (
        ("job_complete", "job_id", job_id),
        ("lane_merge", "lane_id", lane_id),
        ("lane_review", "lane_id", lane_id),
    ):
        many = [
            REQUIRED[tool] | {name: known, "decision" if tool == "lane_review" else "outcome": "?"}
            for known in (real, MISSING, "")
        ]
        rejected_identically(queue, "invalid_argument", conductor, tool, many)
    many = [{"quorum_id": known, "repo": "\n"} for known in (quorum_id, MISSING, "")]
    rejected_identically(queue, "invalid_argument", conductor, "lane_create", many)


@on_one_engine
def test_an_unknown_tool_comes_before_everything(queue: Queue) -> None:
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


@on_one_engine
@pytest.mark.parametrize("arguments", [[], ["k"], "", "kind", 0, 7, False, True, (), b"", {1}], ids=repr)
def test_arguments_are_an_object_or_absent(queue: Queue, arguments: Any) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    assert conductor.call("job_claim") == conductor.call("job_claim", {}) == conductor.call("job_claim", None)
    rejected(queue, "invalid_argument", conductor.call, "job_claim", arguments)


def test_names_at_their_limits_go_in_and_come_back(queue: Queue, clock: Clock) -> None:
    kind, project, place = WIDE * 64, WIDE * 128, WIDE * 512
    conductor = queue.principal(WIDE * 128, project, conductor=True)
    quorum_id = quorum_with(queue, project=project)
    call = dict.fromkeys(("repo", "branch", "base_ref", "worktree"), place)
    lane_id = conductor.call("lane_create", call | {"quorum_id": quorum_id, "assignee_client_id": WIDE * 128})[
        "lane_id"
    ]
    conductor.lane_merge(lane_id=lane_id, outcome="skipped", result_commit=project)
    stored = read_lane(queue.shampoo, lane_id)
    assert stored.items() >= (call | {"assignee": WIDE * 128, "result_commit": project, "project": project}).items()
    job_id = conductor.job_create(kind=kind, project=project, lane_id=lane_id).job_id
    assert conductor.job_claim(kind=kind).model_dump()["job_id"] == job_id
    assert conductor.lane_list(project=project).count == 1


def test_a_payload_of_one_mebibyte_goes_in_and_comes_back(queue: Queue, clock: Clock) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    payload = "\0\r\n" + WIDE * ((1_048_576 - 4) // 4) + "x"
    assert len(payload.encode()) == 1_048_576
    conductor.job_create(kind="k", project=PROJECT, payload=payload)
    assert conductor.job_claim().payload == payload
    rejected(queue, "invalid_argument", conductor.job_create, kind="k", project=PROJECT, payload=payload + "x")


@on_one_engine
def test_text_that_is_no_text_is_refused_before_any_write(queue: Queue) -> None:
    conductor = queue.principal("c", PROJECT, conductor=True)
    call = {"kind": "k", "project": PROJECT}
    for more in ({"payload": "\ud800"}, {"payload": "x" * 300_000 + "\udc00"}, {"\ud800": "x"}, {"kind": "\udfff"}):
        rejected(queue, "invalid_argument", conductor.call, "job_create", call | more)
