"""The principal, quorum, task and token commands."""

import json
import re
import uuid
from typing import Any

import pytest

from shampoo_queue import Client
from shampoo_queue.contract import tokens
from shampoo_queue.contract.errors import Unauthenticated
from tests.support.cli import Cli, on_terminal, plain

TOKEN = r"shp_[0-9A-Za-z]{12}_[0-9A-Za-z]{46}"


def only(result: dict[str, Any], name: str) -> Any:
    assert result["count"] == len(result[name]) == 1
    return result[name][0]


def client_for(cli: Cli, token: str) -> Client:
    presented = tokens.read(token)
    assert presented
    return cli.queue.shampoo.client(presented)  # type: ignore[arg-type]


def is_valid(cli: Cli, token: str) -> bool:
    try:
        client_for(cli, token).lane_list()
    except Unauthenticated:
        return False
    return True


def list_tokens(cli: Cli) -> dict[str, dict[str, Any]]:
    result = cli.done("token", "list")
    assert result["count"] == len(result["tokens"])
    return {entry["token_id"]: entry for entry in result["tokens"]}


def test_principal_commands(cli: Cli) -> None:
    def principals() -> dict[str, Any]:
        return {p["name"]: p for p in cli.done("principal", "list")["principals"]}

    assert cli.done("principal", "add", "x", "--conductor", "--grant", "b", "--grant", "") == {
        "principal": "x",
        "changed": True,
    }
    assert cli.done("principal", "grant", "x", "*")["changed"]
    assert not cli.done("principal", "grant", "x", "*")["changed"]
    assert cli.done("principal", "revoke", "x", "b")["changed"]
    assert {**principals()["x"], "created_at": ""} == {
        "paused": False,
        "name": "x",
        "live": True,
        "conductor": True,
        "grants": ["", "*"],
        "created_at": "",
    }
    assert cli.done("principal", "conductor", "x", "off")["changed"]
    assert not principals()["x"]["conductor"]
    assert cli.done("principal", "conductor", "x", "on")["changed"]
    assert cli.done("principal", "disable", "x")["changed"]
    assert cli.run("call", "job_claim", "--as", "x").error == "1 unauthenticated"
    assert cli.done("principal", "enable", "x")["changed"]
    assert cli.done("call", "job_claim", "--as", "x") == {"claimed": False}
    assert list(principals()) == ["c", "w", "x"]


def test_quorum_commands(cli: Cli) -> None:
    opened = cli.done("quorum", "open", "p", "--participant", "w", "--participant", "c")
    quorum_id = opened["quorum_id"]
    assert opened == {"quorum_id": quorum_id, "project": "p", "open": True}
    assert cli.done("quorum", "remove", quorum_id, "c") == {"quorum_id": quorum_id, "changed": True}
    assert not cli.done("quorum", "add", quorum_id, "w")["changed"]
    data = only(cli.done("quorum", "list"), "quorums")
    assert (data["participants"], data["open"]) == (["w"], True)
    assert cli.done("quorum", "close", quorum_id)["changed"]
    assert cli.run("call", "lane_create", "--as", "c", "--quorum-id", quorum_id).error == "1 quorum_not_open"


def test_quorum_for_untagged_work(cli: Cli) -> None:
    cli.done("quorum", "open", "")
    assert only(cli.done("quorum", "list"), "quorums")["project"] == ""


def test_task_commands(cli: Cli) -> None:
    assert cli.done("task", "add", "t1") == {"task_id": "t1", "live": True}
    assert uuid.UUID(cli.done("task", "add")["task_id"])
    assert cli.done("task", "close", "t1") == {"task_id": "t1", "changed": True}
    assert [task["live"] for task in cli.done("task", "list")["tasks"]] == [False, True]


def test_issue_prints_only_the_token_to_stdout(cli: Cli) -> None:
    result = cli.run("token", "issue", "w")
    token = result.out.decode()
    assert re.fullmatch(TOKEN + "\n", token)
    assert is_valid(cli, token.strip())
    assert result.err == f"token_id: {token[4:16]}\nprincipal: w\nscope: tools\nexpires_at: never\n"


def test_init_issues_a_new_token_each_time(cli: Cli) -> None:
    command = ("init", "--as", "box-1", "--project", "shop", "--worker-only", "--issue-token")
    result = cli.run(*command)
    token = result.out.decode()
    assert re.fullmatch(TOKEN + "\n", token)
    assert result.err == f"token_id: {token[4:16]}\nprincipal: box-1\nscope: tools\nexpires_at: never\nrole: worker\n"
    second = cli.done(*command, "--json")["token"]
    assert second != token.strip()
    assert is_valid(cli, token.strip()) and is_valid(cli, second)


@pytest.mark.parametrize("command", ["principal add box --grant", "principal grant w", "init --project"])
def test_grant_with_a_comma_warns(cli: Cli, command: str) -> None:
    result = cli.run(*command.split(), "shop,blog")
    assert result.status == 0
    assert "'shop,blog' is one project" in result.err


def test_issue_with_json(cli: Cli) -> None:
    result = cli.run("token", "issue", "w", "--json", "--scope", "ops:read", "--expires", "90d")
    assert result.err == ""
    details = result.json
    assert list(details) == ["token", "token_id", "principal", "scope", "expires_at"]
    assert (details["token_id"], details["principal"], details["scope"]) == (details["token"][4:16], "w", "ops:read")
    assert list_tokens(cli)[details["token_id"]]["expires_at"] == details["expires_at"] != ""


def test_token_is_not_formatted_on_a_terminal(cli: Cli) -> None:
    output = plain(on_terminal(cli, "token", "issue", "w"))
    assert re.fullmatch(TOKEN + "\n", output)
    assert set(json.loads(on_terminal(cli, "token", "issue", "w", "--json", columns=20))) >= {"token", "token_id"}


def test_token_list_omits_secrets(cli: Cli) -> None:
    issued = [cli.done("token", "issue", who, "--json") for who in ("w", "c")]
    cli.done("token", "revoke", issued[0]["token_id"])
    data = list_tokens(cli)
    assert [(entry["principal"], entry["live"]) for entry in data.values()] == [("w", False), ("c", True)]
    assert list(data) == [details["token_id"] for details in issued]
    text = json.dumps(data) + plain(on_terminal(cli, "token", "list", columns=200))
    for details in issued:
        assert details["token"][17:] not in text
        assert tokens.read(details["token"]).digest not in text  # type: ignore[union-attr]


def test_revoke_takes_effect_immediately(cli: Cli) -> None:
    details = cli.done("token", "issue", "w", "--json")
    assert is_valid(cli, details["token"])
    assert cli.done("token", "revoke", details["token_id"]) == {"token_id": details["token_id"], "changed": True}
    assert not is_valid(cli, details["token"])
    assert not cli.done("token", "revoke", details["token_id"])["changed"]


def test_rotate_keeps_the_old_token_for_the_overlap(cli: Cli) -> None:
    old = cli.done("token", "issue", "w", "--json", "--scope", "tools:read")
    new = cli.done("token", "rotate", old["token_id"], "--json", "--expires", "45s")
    assert (new["principal"], new["scope"]) == ("w", "tools:read")
    assert is_valid(cli, old["token"])
    assert is_valid(cli, new["token"])
    data = list_tokens(cli)
    assert data[new["token_id"]]["expires_at"] < data[old["token_id"]]["expires_at"]
    immediate = cli.run("token", "rotate", new["token_id"], "--overlap", "0")
    assert re.fullmatch(TOKEN + "\n", immediate.out.decode())
    assert not is_valid(cli, new["token"])


@pytest.mark.parametrize(
    "value, seconds", [("90d", 7_776_000), ("12h", 43_200), ("30m", 1_800), ("45s", 45), ("7", 7), ("1.5h", 5_400)]
)
def test_duration_units(cli: Cli, value: str, seconds: int) -> None:
    details = cli.done("token", "issue", "w", "--json", "--expires", value)
    stored = {
        k: int(cli.queue.command("HGET", cli.queue.key("token", details["token_id"]), k))
        for k in ("created_at", "expires_at")
    }
    assert stored["expires_at"] - stored["created_at"] == seconds * 1000


@pytest.mark.parametrize("value", ["", "d", "5M", "-1", "１d", "1dd", "1h30", "forever", "\udcff"])
def test_invalid_duration_issues_nothing(cli: Cli, value: str) -> None:
    before = cli.queue.contents()
    result = cli.run("token", "issue", "w", "--expires", value)
    assert result.status == 2
    assert "'--expires': expected seconds, or a duration such as 45s" in result.err
    assert cli.queue.contents() == before
