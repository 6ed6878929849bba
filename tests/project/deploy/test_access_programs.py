"""What the programs do as the users that are theirs is refused nowhere, and no user may more than is listed here."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from redis.exceptions import NoPermissionError, ResponseError

from deploy.redis import acl
from shampoo_queue import Shampoo
from shampoo_queue.contract.errors import NotDurable
from shampoo_queue.storage import keys
from tests.project.deploy import test_access_lists as lists
from tests.project.deploy.test_access_lists import FILES, LOOKS, PROFILE, README, ROLES, client_of, url_of
from tests.support.cli import Cli
from tests.support.servers import Server, wait_until
from tests.support.writes import Scenario, Session, call_every_tool

server, queue, scenario = lists.server, lists.queue, lists.scenario

SOURCES = Path(acl.__file__).parent
# How a command is sent from Python, outside of scripts.
SENT = re.compile(r'\b(?:Command\(\(|_ask\(self\._\w+, |_ask\(queue, |\boutside\(|yield \(|return \()"([A-Z]+)"')


@contextmanager
def nothing_refused(server: Server, but: str = "") -> Iterator[None]:
    """Hold what the server logs of refusals against what is expected: that each start asks for the settings in vain."""
    server.call("ACL", "LOG", "RESET")
    yield
    log = [one for one in server.call("ACL", "LOG", "128") if one["object"] not in ("config|get", but)]
    assert [(one["username"], one["context"], one["object"]) for one in log] == []


# Real programs ----------------------------------------------------------------------------------------------------


# Prunes every moment instead of every minute.
EAGER = (
    "from shampoo_queue.client import maintenance; maintenance.INTERVAL_SECONDS = 0.1; "
    "from shampoo_queue.cli import main; main()"
)


@contextmanager
def running(url: str, *line: str, folder: Path) -> Iterator[subprocess.Popen[bytes]]:
    """Run the program with a Redis user's URL, in a folder of its own."""
    kept = {key: os.environ[key] for key in ("PATH", "HOME") if key in os.environ}
    env = kept | {"PYTHONPATH": str(SOURCES.parent), "SHAMPOO_URL": url, "SHAMPOO_PROFILE": PROFILE}
    process = subprocess.Popen(
        [sys.executable, "-c", EAGER, *line], env=env, cwd=folder, stdout=subprocess.PIPE, stderr=subprocess.PIPE
    )
    try:
        yield process
    finally:
        process.terminate()
        _, said = process.communicate(timeout=60)
        assert process.returncode == 0, said.decode()


def test_a_server_serves_prunes_and_is_scraped_as_the_door(server: Server, scenario: Scenario, tmp_path: Path) -> None:
    token = scenario.queue.shampoo.registry.issue_token("w").token
    scenario.claim_job()
    scenario.worker.job_complete(job_id=scenario.job, outcome="completed")
    scenario.queue.shampoo.ops.change_setting("keep_jobs", 0)
    with (
        nothing_refused(server),
        running(url_of(server, "door"), "--json", "serve", "--port", "0", "--open-metrics", folder=tmp_path) as serving,
    ):
        assert serving.stdout is not None
        doors = json.loads(serving.stdout.readline())["url"]
        wait_until(lambda: "profile.pruned" in scenario.queue.events(), "it is pruned")
        with urllib.request.urlopen(f"{doors}/metrics", timeout=60) as scraped:
            assert b"\nshampoo_up 1" in scraped.read()
        headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
        call = urllib.request.Request(f"{doors}/v1/tools/job_claim", b"{}", headers)
        with urllib.request.urlopen(call, timeout=60) as answered:
            assert json.load(answered)["claimed"]
    assert scenario.queue.problems() == []


def test_workers_and_a_pump_work_as_clients(server: Server, scenario: Scenario, tmp_path: Path) -> None:
    (tmp_path / "mine.py").write_text(
        "from shampoo_queue.worker import Job, Worker\n\nworker = Worker()\n\n\n"
        '@worker.handles("mine")\ndef handle(job: Job) -> None:\n    pass\n'
    )
    (tmp_path / "secrets.json").write_text('{"*": null}')
    url = url_of(server, "client")
    mine = [scenario.conductor.job_create(kind="mine", project="p").job_id]
    scenario.conductor.job_create(kind="delivery", project="p", payload='{"uri":"http://127.0.0.1:1/"}')
    with (
        nothing_refused(server),
        running(url, "work", "mine:worker", "--as", "w", "--no-maintenance", folder=tmp_path),
        running(url, "pump", "--as", "w2", "--secrets", "secrets.json", "--no-maintenance", folder=tmp_path),
    ):
        wait_until(lambda: scenario.queue.events(mine[0])[-1:] == ["job.completed"], "the job is done")
        mine.append(scenario.conductor.job_create(kind="mine", project="p").job_id)  # by whom the worker is woken
        wait_until(lambda: scenario.queue.events(mine[1])[-1:] == ["job.completed"], "the next one is done")
        wait_until(lambda: scenario.queue.events().count("job.claimed") == 3, "the pump has claimed")
    assert scenario.queue.problems() == []


@pytest.mark.parametrize("role", ["client", "door", "operator"])
def test_the_tools_are_refused_nothing(server: Server, scenario: Scenario, role: str) -> None:
    with nothing_refused(server):
        mode = Session(Shampoo.connect(url_of(server, role), profile=scenario.queue.profile))
        call_every_tool(mode, scenario)
        mode.shampoo.close()
        url = url_of(server, role)
        with Shampoo.connect(url, profile=PROFILE, durability="replicated:1", durability_seconds=0.01) as waiting:
            for _ in range(2):  # the second one is answered from memory, and writes something so that it can wait
                with pytest.raises(NotDurable):
                    waiting.client("c").call("job_create", {"kind": "k", "project": "p"}, request_id="mine")


@pytest.mark.parametrize("role", ["read", "operator"])
def test_looking_is_refused_nothing(server: Server, scenario: Scenario, role: str) -> None:
    scenario.claim_job()
    # A doctor keeps others from pruning meanwhile where it may, and goes without where it only reads.
    with nothing_refused(server, but="set" if role == "read" else ""):
        for line in (*LOOKS, ("job", "show", scenario.job), ("explain", scenario.job)):
            ended = Cli(scenario.queue).run(*line, env={"SHAMPOO_URL": url_of(server, role)})
            assert ended.status == 0, (line, ended.err)


def test_an_explanation_that_lacks_a_right_is_no_word_of_damage(server: Server, scenario: Scenario) -> None:
    """What a client may not read is not broken: the healthy job beside it."""
    scenario.create_jobs()
    env = {"SHAMPOO_URL": url_of(server, "client")}
    for asked in ((scenario.job,), ("--claim", "w")):
        ended = Cli(scenario.queue).run("explain", *asked, env=env)
        assert (ended.status, ended.out) == (3, b""), ended
        assert "lacks a permission" in ended.err
    with client_of(server, "client") as client:
        server.call("ACL", "SETUSER", f"client-{PROFILE}", "-get")
        try:
            with pytest.raises(ResponseError, match=r"can't run|ACL failure"):
                lists.run(client, "job_claim", scenario, ["", "60000"])
        finally:
            server.call("ACL", "SETUSER", f"client-{PROFILE}", "+get")
    assert server.call("ZCARD", scenario.queue.key("damaged")) == 0


# By what a user may at all ----------------------------------------------------------------------------------------


def test_what_is_sent_outside_of_scripts_is_in_the_operators_list(server: Server) -> None:
    sent = {name for path in SOURCES.rglob("*.py") for name in SENT.findall(path.read_text("utf-8"))}
    assert {"SMEMBERS", "SADD", "SREM", "UNLINK", "SCAN", "HSET", "ZMSCORE"} <= sent
    with server.client(decode_responses=True) as asking:
        for name in sent:
            assert "permissions to run" not in _dry_run(asking, f"operator-{PROFILE}", name.lower()), name


# All that a user may run and that neither only reads keys nor is of its own connection.
OF_CLIENTS = {
    *(
        "blpop",
        "del",
        "evalsha",
        "hdel",
        "hincrby",
        "hset",
        "info",
        "lpop",
        "lpush",
        "pexpire",
        "script|load",
        "set",
        "time",
    ),
    *("xadd", "zadd", "zrem", "zremrangebyscore"),
}
OF_READERS = {"evalsha", "evalsha_ro", "info", "script|exists", "script|load", "time"}
OF_OPERATORS = {
    *("latency|history", "latency|latest", "memory|stats", "persist", "sadd", "slowlog|get", "slowlog|len", "srem"),
    *("unlink", "xtrim"),
}
MAY = {
    "client": OF_CLIENTS,
    "read": OF_READERS,
    "door": OF_CLIENTS | {"unlink", "xtrim"},
    "operator": OF_CLIENTS | OF_READERS | OF_OPERATORS,
}
# Of one's own connection, and what reads no key in particular.
HARMLESS = {
    *("asking", "auth", "echo", "hello", "ping", "quit", "readonly", "readwrite", "reset", "select", "wait", "waitaof"),
    *("dbsize", "lolwut", "randomkey", "scan", "clusterscan"),
}


@pytest.mark.parametrize("role", ROLES)
def test_a_user_may_run_no_command_of_the_server_but_those_listed(server: Server, queue: Any, role: str) -> None:
    categories = {str(name): set(server.call("ACL", "CAT", name)) for name in server.call("ACL", "CAT")}
    every = set().union(*categories.values())
    assert len(every) > 300
    with server.client(decode_responses=True) as asking:
        said = {name: _dry_run(asking, f"{role}-{PROFILE}", name) for name in every}
    may = {name for name, one in said.items() if one and "permissions to run" not in one}
    assert may & categories["write"] <= MAY[role]
    beyond = may - (categories["read"] - categories["write"]) - {"evalsha_ro"}
    own = {name for name in beyond if name.partition("|")[0] in ("client", "command")} | HARMLESS
    assert beyond - own == MAY[role] - {"evalsha_ro"}
    assert may & categories["dangerous"] <= MAY[role]
    unbound = {name for name, one in said.items() if one == "OK"}  # keys of others are among its arguments
    assert unbound & categories["write"] == set()


def _dry_run(asking: Any, user: str, name: str) -> str:
    """Ask the server what it would say to a command, with as many arguments as it needs; none to half a command."""
    for many in range(10):
        try:
            return str(asking.execute_command("ACL", "DRYRUN", user, *name.split("|"), *["another"] * many))
        except ResponseError as refused:
            if "not found" in str(refused):  # one that has nothing but subcommands
                return ""
            if "wrong number of arguments" not in str(refused):
                raise
    raise AssertionError(f"{name} takes more arguments than were tried")


@pytest.mark.parametrize("role", ROLES)
def test_what_reaches_beyond_the_keys_is_refused(server: Server, scenario: Scenario, role: str) -> None:
    scenario.claim_job()
    own = keys.build_key(PROFILE, "job", scenario.job)
    before = scenario.queue.contents()
    with client_of(server, role) as client:
        for line in (
            *("FUNCTION FLUSH", "FUNCTION DELETE x", "FUNCTION LOAD x", "FUNCTION RESTORE x", "FCALL x 0"),
            *(f"MOVE {own} 1", f"COPY {own} {own}2 DB 1", f"RENAME {own} {own}2", f"RESTORE {own}2 0 x", "SWAPDB 0 1"),
            *("FLUSHALL", "FLUSHDB", "SCRIPT FLUSH", "SCRIPT KILL", "SHUTDOWN", "SAVE", "BGSAVE"),
            *(
                "CONFIG GET *",
                "CONFIG SET maxmemory 1",
                "ACL LIST",
                "KEYS *",
                f"SORT {own}",
                "MONITOR",
            ),
            *("EVAL return_1 0", "CLIENT KILL TYPE normal", "CLIENT PAUSE 1", "PUBLISH a b", "SUBSCRIBE a", "MULTI"),
        ):
            with pytest.raises(NoPermissionError):
                client.execute_command(*line.split())
    assert scenario.queue.contents() == before


# What the text says ----------------------------------------------------------------------------------------------


def test_the_directory_of_tokens_belongs_to_no_profile_and_the_text_says_so(server: Server, queue: Any) -> None:
    """Where a token leads is one table of the whole server; who may write there can mislead other profiles' callers."""
    for role, writes in {"client": False, "read": False, "door": False, "operator": True}.items():
        said = server.call(
            "ACL", "DRYRUN", f"{role}-{PROFILE}", "SET", keys.build_key(keys.GLOBAL_PROFILE, "token", "x"), "v"
        )
        assert (said == "OK") == writes, role
    assert "belongs to no profile" in README.read_text("utf-8")
    assert FILES.is_dir()
