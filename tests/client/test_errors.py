"""What errors contain, and what they must not reveal."""

import copy
import logging
import pickle
from collections.abc import Callable
from decimal import Decimal
from typing import Any

import pytest

from shampoo_queue import Client, ToolError
from shampoo_queue.contract import errors
from tests.client.helpers import JOB
from tests.support.queue import Queue

SECRET = "secret-9f3b"


def test_each_tool_error_code_has_one_class() -> None:
    classes = ToolError.__subclasses__()
    codes = """
        denied dependency_not_in_quorum illegal_lane_transition internal invalid_argument job_already_terminal
        job_not_claimed job_not_found lane_not_found lane_not_mergeable lease_expired nothing_under_review
        project_mismatch quorum_not_open quota_exceeded request_id_reused review_closed task_not_found
        unauthenticated unavailable unknown_client unknown_lane unknown_tool
    """
    assert sorted(cls.code for cls in classes) == codes.split()
    assert [cls.code for cls in classes if cls.retryable] == ["unavailable"]


def test_errors_survive_pickling_and_copying() -> None:
    for cls in errors.ERRORS_BY_CODE.values():
        error = cls("a detail", request_id="r-1", outcome_unknown=True)
        error.retryable = not error.retryable
        for clone in (pickle.loads(pickle.dumps(error)), copy.deepcopy(error)):
            assert (type(clone), str(clone), vars(clone)) == (cls, f"{cls.base_message}: a detail", vars(error))


@pytest.mark.parametrize(
    "tool, arguments, message",
    [
        ("job_release", {"job_id": "x"}, "job not found"),
        ("job_release", {}, "invalid argument: job_id is required"),
        ("job_release", {"job_id": None}, "invalid argument: job_id is required"),
        ("job_claim", {"kind": ""}, "invalid argument: kind must not be empty; omit it instead"),
        ("job_claim", {"kind": "🧴" * 65}, "invalid argument: kind is longer than 64 characters"),
        ("job_claim", {"lease_seconds": 2**64}, "invalid argument: lease_seconds must be from 1 to 3600"),
        ("job_claim", [], "invalid argument: arguments must be an object"),
        ("job_wait", {}, "unknown tool: there is no tool 'job_wait'"),
    ],
)
def test_error_has_a_message_and_the_request_id(client: Client, tool: str, arguments: Any, message: str) -> None:
    with pytest.raises(ToolError) as caught:
        client.call(tool, arguments, request_id="r-1")
    error = caught.value
    assert (error.message, error.request_id, error.retryable, error.outcome_unknown) == (message, "r-1", False, False)


def test_integer_arguments_are_not_coerced(client: Client) -> None:
    for value in (True, "300", "３００", 300.0, float("nan"), Decimal(300), b"300", [300], complex(300)):
        for tool, name in (("job_claim", "lease_seconds"), ("lane_list", "limit")):
            with pytest.raises(errors.InvalidArgument, match=f"{name} must be a whole number"):
                client.call(tool, {name: value})


@pytest.mark.parametrize("value", [300.0, "300.0", 300.5, "many"])  # the command line passes text on
def test_error_names_the_decimal_point_of_a_whole_number(queue: Queue, client: Client, value: Any) -> None:
    registry = queue.shampoo.registry
    calls: list[Callable[[], object]] = [
        lambda: client.call("job_claim", {"lease_seconds": value}),
        lambda: registry.issue_token("c", expires_seconds=value),
        lambda: registry.rotate_token("id", overlap_seconds=value),
        lambda: queue.shampoo.ops.change_setting("keep_jobs", value),
    ]
    for call in calls:
        with pytest.raises(errors.InvalidArgument, match="must be a whole number") as caught:
            call()
        assert ("without a decimal point" in caught.value.message) == (value in (300.0, "300.0"))


def test_malformed_client_id_is_unauthenticated(queue: Queue) -> None:
    client_id: Any
    for client_id in ("w" * 129, "\ud800", "\0w", "", 7):
        with pytest.raises(errors.Unauthenticated):
            queue.shampoo.client(client_id).job_claim()


def test_errors_and_logs_never_repeat_argument_values(client: Client, caplog: pytest.LogCaptureFixture) -> None:
    calls: list[tuple[str, Any]] = [
        ("job_create", JOB | {"payload": SECRET * 100_000}),
        ("job_create", JOB | {"payload": SECRET + "\ud800"}),
        ("job_create", JOB | {"payload": SECRET, "project": "other"}),
        ("job_create", {"kind": SECRET * 10}),
        ("job_create", {"kind": f"{SECRET}\n"}),
        ("job_complete", {"job_id": SECRET, "outcome": "completed", "result_ref": SECRET}),
        ("job_complete", {"job_id": "x", "outcome": SECRET}),
        ("job_release", {"job_id": [SECRET]}),
        ("lane_review", {"lane_id": "x", "decision": SECRET}),
        ("lane_set_state", {"lane_id": SECRET, "state": SECRET}),
    ]
    caplog.set_level(logging.DEBUG)
    for tool, arguments in calls:
        with pytest.raises(ToolError) as caught:
            client.call(tool, arguments)
        assert SECRET not in repr(caught.value) + str(caught.value.__cause__)
    assert SECRET not in caplog.text


def test_internal_error_reveals_only_a_log_id(queue: Queue, client: Client, caplog: pytest.LogCaptureFixture) -> None:
    queue.command("SET", queue.key("kinds", "p"), "wrong type")
    with pytest.raises(errors.Internal, match=r"^internal error: see the log for [0-9a-f]{12}$") as caught:
        client.job_create(kind="k", payload=SECRET, project="p", request_id="r-1")
    queue.command("DEL", *queue.snapshot())
    error = caught.value
    assert (error.request_id, error.retryable, error.outcome_unknown) == ("r-1", False, True)
    (line,) = (message for message in caplog.messages if error.message.split()[-1] in message)
    assert "WRONGTYPE" in line and ".lua" in line
    assert SECRET not in caplog.text
