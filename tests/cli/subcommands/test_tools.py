"""`shampoo tools` and `shampoo call`. The tools' own rules are tested in tests/contract."""

import json
import re
import socket
from typing import Any
from unittest.mock import patch

import pytest

from shampoo_queue import Client, contract
from shampoo_queue.contract.errors import Unavailable
from tests.cli.helpers import CREATE
from tests.support.cli import Cli

MIB = 1_048_576


def payload_of(cli: Cli, job_id: str) -> str:
    payload = cli.queue.shampoo.ops.job(job_id, payload=True).payload
    assert payload is not None
    return payload


def create(cli: Cli, *arguments: str, **options: Any) -> str:
    return str(cli.done(*CREATE, *arguments, **options)["job_id"])


@pytest.mark.parametrize("tool", contract.ALL_TOOLS, ids=lambda tool: tool.name)
def test_description_and_help_cover_every_argument(cli: Cli, tool: contract.Tool) -> None:
    description = " ".join(cli.run("tools", "--text", tool.name).out.decode().split())
    usage = cli.run("call", tool.name, "--help").out.decode()
    for expected in (tool.summary, tool.boundaries, tool.lifecycle, *tool.error_codes, *tool.result_keys):
        assert expected in description
    for name in tool.arguments.model_fields:
        assert f"{name}: {'required' if name in tool.required else 'optional'}" in description
        assert f"--{name.replace('_', '-')} " in usage


def test_payload_of_job_get_is_a_flag(cli: Cli) -> None:
    job_id = create(cli, "--payload", "the task")
    assert cli.done("call", "job_get", "--as", "c", "--job-id", job_id, "--payload", "true")["payload"] == "the task"
    usage = cli.run("call", "job_get", "--help").out.decode()
    assert "UTF-8 bytes" not in usage and "reads stdin" not in usage.partition("--args")[0]


@pytest.mark.costly
def test_tools_text_shows_limits(cli: Cli) -> None:
    output = " ".join(cli.run("tools", "--text").out.decode().split())
    for expected in (
        "kind: required; at most 64 characters",
        "payload: optional; at most 1,048,576 UTF-8 bytes",
        "result_ref: optional; at most 2,048 UTF-8 bytes",
        "lease_seconds: optional; 1 to 3,600",
        "outcome: required; completed or failed",
        "decision: required; submit or approve or request-changes",
        "repo: optional; at most 512 characters",
    ):
        assert expected in output


def test_tools_json_includes_schemas(cli: Cli) -> None:
    data = cli.done("tools", "--json")["tools"]
    assert [tool["name"] for tool in data] == [tool.name for tool in contract.ALL_TOOLS]
    for tool in data:
        assert tool["arguments"] == contract.argument_schema(contract.BY_NAME[tool["name"]])
        assert tool["result"] == contract.result_schema(contract.BY_NAME[tool["name"]])
        assert cli.done("--json", "tools", tool["name"]) == cli.done("tools", tool["name"]) == tool


@pytest.mark.parametrize("name", ["nope", "job-claim", "JOB_CLAIM", "job_claim ", "", "\udcff", "ä" * 100])
def test_unknown_tool_uses_the_contract_error(cli: Cli, name: str) -> None:
    for arguments in (["call", name], ["call", name, "--as", "w", "--kind", "k"], ["tools", name]):
        result = cli.run(*arguments)
        assert result.error == "1 unknown_tool"
        assert result.err.startswith("unknown_tool: unknown tool: ")
        assert result.err.isascii() or "…" in result.err


def test_job_lifecycle(cli: Cli) -> None:
    job_id = create(cli, "--payload", '{"n": 1}')
    result = cli.run("call", "job_claim", "--as", "w", "--lease-seconds", "60")
    claim = result.json
    fence = result.err.removeprefix("fence: ").strip()
    assert result.err == f"fence: {fence}\n"
    assert {**claim, "lease_until": ""} == {
        "claimed": True,
        "job_id": job_id,
        "kind": "k",
        "payload": '{"n": 1}',
        "lease_until": "",
        "attempts": 1,
    }
    done = ["call", "job_complete", "--as", "w", "--job-id", job_id, "--outcome", "completed", "--fence", fence]
    assert cli.done(*done) == {"job_id": job_id, "state": "completed"}
    again = cli.run(*done)
    assert again.json == {"job_id": job_id, "state": "completed", "idempotent": True}
    assert again.err == "replayed: true\n"


def test_lane_lifecycle(cli: Cli) -> None:
    quorum_id = cli.queue.shampoo.registry.quorum_open("p", ["w"])
    call = ["call", "--as", "c"]
    lane = cli.done(*call, "lane_create", "--quorum-id", quorum_id, "--assignee-client-id", "w", "--branch", "b")
    lane_option = ["--lane-id", lane["lane_id"]]
    assert lane == {"lane_id": lane["lane_id"], "project": "p", "state": "open"}
    cli.done(*call, "lane_set_state", *lane_option, "--state", "in_progress")
    cli.done(*call, "lane_set_state", *lane_option, "--state", "done")
    cli.done("call", "lane_review", "--as", "w", *lane_option, "--decision", "submit")
    cli.done(*call, "lane_review", *lane_option, "--decision", "approve")
    cli.done(*call, "lane_merge", *lane_option, "--outcome", "merged", "--result-commit", "abc")
    listed = cli.done("call", "lane_list", "--as", "w", "--limit", "1", "--quorum-id", quorum_id)
    assert listed["count"] == 1
    assert {name: listed["lanes"][0][name] for name in ("review_state", "merge_state", "result_commit")} == {
        "review_state": "approved",
        "merge_state": "merged",
        "result_commit": "abc",
    }
    assert cli.run(*call, "lane_set_state", *lane_option, "--state", "open").error == "1 illegal_lane_transition"


def test_argument_named_principal_is_not_the_caller(cli: Cli) -> None:
    quorum_id = cli.queue.shampoo.registry.quorum_open("p")
    call = ["call", "quorum_set_participant", "--quorum-id", quorum_id]
    assert cli.done(*call, "--as", "c", "--principal", "w")["changed"]
    assert not cli.done(*call, "--principal", "w", "--as", "c")["changed"]


def test_stdout_holds_only_the_result(cli: Cli) -> None:
    result = cli.run("call", "job_claim", "--as", "w")
    assert (result.status, result.out, result.err) == (0, b'{"claimed": false}\n', "")


@pytest.mark.parametrize("text", ["1", "3600", "0300", "00000000000000000001"])
def test_decimal_digits_parse_as_an_integer(cli: Cli, text: str) -> None:
    assert cli.done("call", "job_claim", "--as", "w", "--lease-seconds", text) == {"claimed": False}


@pytest.mark.parametrize(
    "text", ["0", "-1", "9" * 5000, "", " 300 ", "300.0", "1_0", "３００", "+5", "300\n"], ids=lambda text: text[:8]
)
def test_invalid_integer_is_rejected(cli: Cli, text: str) -> None:
    assert cli.run("call", "job_claim", "--as", "w", f"--lease-seconds={text}").error == "1 invalid_argument"


def test_lane_list_clamps_any_integer(cli: Cli) -> None:
    for text in ("-5", "9" * 5000, "-" + "9" * 5000):
        assert cli.done("call", "lane_list", "--as", "w", "--limit", text) == {"lanes": [], "count": 0}


def test_stale_fence_is_rejected(cli: Cli) -> None:
    job_id = create(cli)
    cli.done("call", "job_claim", "--as", "w")
    assert cli.run("call", "job_release", "--as", "w", "--job-id", job_id, "--fence", "7").error == "1 lease_expired"


@pytest.mark.parametrize("payload", ["0300", "--kind", "@file", "--", "a\nb", "ä€😀\x00", "{}", " "])
def test_payload_option_is_literal_text(cli: Cli, payload: str) -> None:
    assert payload_of(cli, create(cli, f"--payload={payload}")) == payload
    assert payload_of(cli, create(cli, "--payload", payload)) == payload


@pytest.mark.parametrize(
    "content",
    [b"", b"x", b"a\r\nb\r\n", b"\xef\xbb\xbfx", b"no newline", b"\n", "ä€😀".encode(), b"\x00\x1a\x04", b"-", b"@x"],
)
def test_payload_from_stdin_is_unchanged(cli: Cli, content: bytes) -> None:
    assert payload_of(cli, create(cli, "--payload", "-", input=content)).encode() == content


def test_result_ref_from_stdin_is_unchanged(cli: Cli) -> None:
    job_id = create(cli)
    cli.done("call", "job_claim", "--as", "w")
    content = "zeile\r\n€\n".encode()
    done = ["call", "job_complete", "--as", "w", "--job-id", job_id, "--outcome", "failed", "--result-ref", "-"]
    cli.done(*done, input=content)
    assert cli.done("job", "show", job_id)["result_ref"].encode() == content


def test_stdin_payload_size_limit(cli: Cli) -> None:
    largest = ("€" * (MIB // 3) + "x").encode()
    assert len(largest) == MIB
    assert payload_of(cli, create(cli, "--payload", "-", input=largest)).encode() == largest
    before = cli.queue.contents()
    result = cli.run("call", "job_create", "--as", "c", "--kind", "k", "--payload", "-", input=largest + b"x")
    assert result.err.endswith(": cannot read payload from stdin: it is larger than the limit of 1,048,576 bytes\n")
    assert (result.status, cli.queue.contents()) == (1, before)


@pytest.mark.parametrize("content", [b"\xff", b"ok \xe9", b"\xed\xa0\x80", b"\xc3", b"\xff\xfe{\x00"])
def test_stdin_must_be_utf8(cli: Cli, content: bytes) -> None:
    before = cli.queue.contents()
    result = cli.run("call", "job_create", "--as", "c", "--kind", "k", "--payload", "-", input=content)
    assert result.error == "1 invalid_argument"
    assert result.err.endswith("; save it as UTF-8\n")
    assert cli.queue.contents() == before


def test_dash_is_literal_for_other_arguments(cli: Cli) -> None:
    job = cli.done("call", "job_create", "--as", "c", "--kind", "-", "--project", "p", input=b"unread")
    assert cli.done("job", "show", job["job_id"])["kind"] == "-"


def test_args_takes_a_json_object(cli: Cli) -> None:
    value = {"kind": "k", "project": "p", "payload": "-", "lane_id": None}
    job = cli.done("call", "job_create", "--as", "c", "--args", json.dumps(value), input=b"unread")
    assert payload_of(cli, job["job_id"]) == "-"


@pytest.mark.parametrize("bom", [b"", b"\xef\xbb\xbf"])
def test_args_reads_stdin_with_or_without_a_bom(cli: Cli, bom: bytes) -> None:
    value = json.dumps({"kind": "k", "project": "p", "payload": "€" * 1000}).encode()
    job = cli.done("call", "job_create", "--as", "c", "--args", "-", input=bom + value + b"\n")
    assert payload_of(cli, job["job_id"]) == "€" * 1000


def test_args_fits_a_fully_escaped_maximum_payload(cli: Cli) -> None:
    value = json.dumps({"kind": "k", "project": "p", "payload": "\x01" * MIB}).encode()
    job = cli.done("call", "job_create", "--as", "c", "--args", "-", input=value)
    assert payload_of(cli, job["job_id"]) == "\x01" * MIB


def test_args_size_limit(cli: Cli) -> None:
    result = cli.run("call", "job_claim", "--as", "w", "--args", "-", input=b" " * (8 * MIB + 1))
    assert result.err.endswith(": cannot read --args from stdin: it is larger than the limit of 8,388,608 bytes\n")


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "not a JSON document"),
        ("{} {}", "not a JSON document"),
        ("[]", "not a JSON object"),
        ('{"kind":"k","kind":"k"}', "duplicate key 'kind'"),
        ('{"kind":NaN}', "NaN and Infinity"),
        ('{"kind":"\\ud800"}', "kind must"),
        ('{"\\ud800":"x"}', "'?'"),
        ('{"lease_seconds":"300"}', "lease_seconds must"),
        ('{"lease_seconds":300.0}', "lease_seconds must"),
        ("[" * 500_000, "nested too deeply"),
        ('{"kind":' + "9" * 5_000 + "}", "kind must"),
    ],
    ids=lambda text: text[:24],
)
def test_invalid_args_are_rejected(cli: Cli, text: str, message: str) -> None:
    result = cli.run("call", "job_claim", "--as", "w", "--args", text)
    assert result.error == "1 invalid_argument"
    assert message in result.err


def test_replayed_claim_prints_its_fence_again(cli: Cli) -> None:
    create(cli)
    first = cli.run("call", "job_claim", "--as", "w", "--request-id", "r")
    again = cli.run("call", "job_claim", "--as", "w", "--request-id", "r")
    assert again.out == first.out
    assert again.err == first.err + "replayed: true\n"


def test_unknown_outcome_suggests_a_safe_retry(cli: Cli) -> None:
    execute = Client.execute

    def lose_reply(*args: Any, **kwargs: Any) -> None:
        raise Unavailable(request_id=execute(*args, **kwargs).meta.request_id, outcome_unknown=True)

    with patch.object(Client, "execute", lose_reply):
        lost = cli.run(*CREATE)
    assert lost.error == "3 unavailable"
    hint = re.search(r"retry with (--request-id) '(\S+)'\n$", lost.err)
    assert hint, lost.err
    assert cli.run(*CREATE, *hint.groups()).err == "replayed: true\n"
    assert cli.queue.events().count("job.created") == 1


def test_holder_is_recorded(cli: Cli) -> None:
    create(cli)
    create(cli, "--holder", "shell 7")
    create(cli, env={"SHAMPOO_HOLDER": "from the environment"})
    holders = [event.holder for event in cli.queue.shampoo.history() if event.event == "job.created"]
    assert holders == [f"{socket.gethostname()[:100]}/cli", "shell 7", "from the environment"]


def test_meta_wraps_the_result(cli: Cli) -> None:
    assert cli.done("call", "job_claim", "--as", "w", "--meta", "--request-id", "r1") == {
        "result": {"claimed": False},
        "meta": {"request_id": "r1", "fence": None, "replayed": False},
    }
    job_id = create(cli)
    result = cli.run("call", "--meta", "job_claim", "--as", "w", "--request-id", "r2")
    assert result.err == ""
    assert result.json["result"]["job_id"] == job_id
    assert result.json["meta"] == {"request_id": "r2", "fence": result.json["meta"]["fence"], "replayed": False}
    assert result.json["meta"]["fence"] > 1_700_000_000_000


def test_options_take_json_values(cli: Cli) -> None:
    def call(tool: str, *arguments: str) -> Any:
        return cli.done("call", "--as", CREATE[CREATE.index("--as") + 1], tool, *arguments)

    job = ("--job-id", create(cli))
    call("job_claim")
    call("job_renew", *job, "--progress", "0.5", "--fence", str(call("job_get", *job)["fence"]))
    assert "result must be JSON" in cli.run("call", "job_finish", "--result", "{").err
    call("job_finish", *job, "--outcome", "completed", "--result", '{"n": [1]}')
    assert call("job_get", *job)["result"] == '{"n":[1]}'


def test_help_names_the_default_project(cli: Cli) -> None:
    assert "SHAMPOO_PROJECT, or else 'default'" in " ".join(
        cli.run("call", "job_create", "--help").out.decode().split()
    )
