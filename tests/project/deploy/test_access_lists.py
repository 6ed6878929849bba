"""Each role's access list lets its own work pass, and stops everything else before it has written anything."""

from __future__ import annotations

import asyncio
import hashlib
import itertools
import re
import subprocess
import uuid
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from redis import Redis
from redis.exceptions import NoPermissionError, RedisError

from deploy.redis import acl
from shampoo_queue import Shampoo
from shampoo_queue.client.maintenance import Maintenance
from shampoo_queue.contract import errors, tokens
from shampoo_queue.operations.arguments import INVALID_ID
from shampoo_queue.operations.controls import Controls
from shampoo_queue.operations.registry import RegistryOperations
from shampoo_queue.server.ui.sessions import SessionStore
from shampoo_queue.storage import keys
from shampoo_queue.transport import scripts
from shampoo_queue.transport.retry import error_code
from tests.support.cli import Cli
from tests.support.http_server import RunningServer
from tests.support.load import open_queue
from tests.support.programs import require
from tests.support.queue import Queue
from tests.support.servers import Server, valkey
from tests.support.writes import Scenario, Session, call_every_tool, noop

ROLES = {role.name: role for role in acl.ROLES}
WRITING = [name for name in scripts.names() if not acl.reading(name)]
FILES = Path(__file__).parents[3] / "deploy" / "redis"
README = FILES.parent / "README.md"
SHELL = re.compile(r"```sh\n(.*?)```", re.DOTALL)
PROFILE = "lists"


# By reading the scripts -----------------------------------------------------------------------------------------


@pytest.mark.parametrize("role", ROLES.values(), ids=ROLES.keys())
def test_a_role_has_what_its_scripts_touch(role: acl.Role) -> None:
    """What a role goes without is asked for only of others: it presents no token, for instance."""
    has = role.families()
    for name in role.scripts:
        touched = acl.touched(name)
        assert touched.keys() - has.keys() <= role.without, name
        assert all(has[family] or not writes for family, writes in touched.items() if family in has) or role.whole, name
        assert acl.outspoken(name) or role.whole, name


def test_the_files_are_what_would_be_generated() -> None:
    for name, text in acl.rules().items():
        assert (FILES / name).read_text("utf-8") == text


# On real servers ------------------------------------------------------------------------------------------------


@pytest.fixture(scope="module", params=["redis", "valkey"])
def server(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    """A server with the users of all roles, from the files as an operator writes them."""
    program = require("redis-server") if request.param == "redis" else valkey()
    folder = tmp_path_factory.mktemp("lists")
    (folder / "deploy").symlink_to(FILES.parent)
    block = next(part for part in SHELL.findall(README.read_text("utf-8")) if "users.acl" in part)
    assert "s/PROFILE/default/" in block
    block = block.replace("s/PROFILE/default/", f"s/PROFILE/{PROFILE}/")
    subprocess.run(["bash", "-euc", block], cwd=folder, check=True, timeout=30)
    lists = (folder / "users.acl").read_text("utf-8")
    assert lists.startswith("user default off\n") and acl.PASSWORD not in lists and acl.PROFILE not in lists
    # The test itself needs somebody without a password.
    (folder / "users.acl").write_text(lists.replace("default off", "default on nopass ~* &* +@all"), "utf-8")
    with Server(program, folder, "--aclfile", str(folder / "users.acl")) as server:
        for role in ROLES:
            _PASSWORDS[role] = (folder / f"{role}.password").read_text("utf-8").strip()
        yield server


_PASSWORDS: dict[str, str] = {}


@pytest.fixture
def queue(server: Server) -> Iterator[Queue]:
    queue = open_queue(server.url, PROFILE)
    yield queue
    queue.close()
    server.call("DEL", *server.call("KEYS", f"{keys.prefix(keys.GLOBAL_PROFILE)}*"), "none")


@pytest.fixture
def scenario(queue: Queue) -> Scenario:
    return Scenario(queue)


def url_of(server: Server, role: str) -> str:
    return server.url.replace("redis://", f"redis://{role}-{PROFILE}:{_PASSWORDS[role]}@")


def client_of(server: Server, role: str) -> Redis:
    return server.client(username=f"{role}-{PROFILE}", password=_PASSWORDS[role], decode_responses=True)


_numbers = itertools.count(1)
_NOBODYS = str(uuid.UUID(int=0))
_TOKEN = "AAAAAAAAAAAA"
_OF_NOTHING = hashlib.sha1(b"", usedforsecurity=False).hexdigest()


def opened_quorum(scenario: Scenario) -> None:
    scenario.quorum = scenario.queue.shampoo.registry.open_quorum("p", ["w"])


def issued(scenario: Scenario) -> None:
    scenario.task = scenario.queue.shampoo.registry.issue_token("w").token_id


def added_task(scenario: Scenario) -> None:
    scenario.task = scenario.queue.shampoo.registry.add_task()


def people(scenario: Scenario) -> None:
    """Let everybody be as a move of the registry wants to change it."""
    registry = scenario.queue.shampoo.registry
    registry.grant("w", "q")
    registry.set_conductor("w2", False)
    registry.enable_principal("w2")


def mistyped(scenario: Scenario) -> None:
    """Put a key of another type where a hash must be."""
    scenario.queue.command("SET", scenario.queue.key("kind", "x"), "1")


def not_kept_up(scenario: Scenario) -> None:
    scenario.queue.command("DEL", scenario.queue.key("maintenance"))


def kept_up(scenario: Scenario) -> None:
    scenario.queue.command("SET", scenario.queue.key("maintenance"), "u", "PX", "60000")


def set_aside(scenario: Scenario) -> None:
    """Lose an index entry, so that there is something to put back."""
    scenario.create_jobs()
    scenario.queue.command("DEL", scenario.queue.key("ready", "p", "k"))


def pruned(scenario: Scenario) -> list[str]:
    return [str(scenario.queue.command("HGET", scenario.queue.key("profile"), "pruned") or b"0", "ascii")]


def oldest(scenario: Scenario) -> list[str]:
    """Trim the oldest event."""
    queue = scenario.queue
    (entry,) = queue.command("XRANGE", queue.key("history"), "-", "+", "COUNT", "1")
    number = entry[0].decode().partition("-")[0]
    return [(queue.command("HGET", queue.key("profile"), "checkpoint") or b"0").decode(), number, number, "", "0"]


Prepare = Callable[[Scenario], None]
Arguments = Callable[[Scenario], list[str]]

# Every script that writes: what there must be, and arguments with which it writes something.
RUNS: dict[str, tuple[Prepare, Arguments]] = {
    "doctor_clear": (mistyped, lambda _: ["kind:x", "hash"]),
    "doctor_repair": (
        noop,
        lambda _: ["0", _OF_NOTHING, "said", "1", "2", "HSET", "turns", "q", str(next(_numbers))],
    ),
    "drain_set": (noop, lambda _: ["holder", f"host-{next(_numbers)}", "drained"]),
    "history_trim": (noop, oldest),
    "job_cancel": (Scenario.create_jobs, lambda scenario: [scenario.job, "why"]),
    "job_claim": (Scenario.create_jobs, lambda _: ["", "60000"]),
    "job_complete": (Scenario.claim_job, lambda scenario: [scenario.job, "completed", ""]),
    "job_create": (noop, lambda _: [str(uuid.uuid4()), "k", "x", "p", "", "d"]),
    "job_expire": (set_aside, lambda scenario: [scenario.job]),
    "job_hand_back": (Scenario.claim_job, lambda scenario: [scenario.job, ""]),
    "job_prune": (noop, lambda scenario: [*pruned(scenario), str(int(pruned(scenario)[0]) + 1)]),
    "job_release": (Scenario.claim_job, lambda scenario: [scenario.job]),
    "job_renew": (Scenario.claim_job, lambda scenario: [scenario.job, "90000"]),
    "job_requeue": (Scenario.fail_job, lambda scenario: [scenario.job]),
    "call_close": (noop, lambda _: []),
    "job_wait": (noop, lambda _: [f"waiter-{next(_numbers)}", "60000", "none"]),
    "jobs_create": (noop, lambda _: [str(uuid.uuid4()), "k", "x", "p", "", "d", "0", "c"]),
    "jobs_turn": (
        Scenario.claim_job,
        lambda scenario: ["k", "60000", "1", scenario.job, "completed", str(scenario.claim.fence), "", "", "0"],
    ),
    "kind_limit": (noop, lambda _: ["k", str(next(_numbers))]),
    "kind_pause": (noop, lambda _: [f"k{next(_numbers)}", "paused"]),
    "lane_create": (noop, lambda scenario: [str(uuid.uuid4()), scenario.quorum, *[""] * 7, "d"]),
    "lane_merge": (Scenario.start_lane, lambda scenario: [scenario.lane, "conflicted", ""]),
    "lane_review": (Scenario.start_lane, lambda scenario: [scenario.lane, "submit"]),
    "lane_set_state": (Scenario.create_lane, lambda scenario: [scenario.lane, "in_progress"]),
    "principal_add": (noop, lambda _: [f"p{next(_numbers)}", "0", "p"]),
    "principal_grant": (noop, lambda _: ["w", f"p{next(_numbers)}"]),
    "principal_revoke": (people, lambda _: ["w", "q"]),
    "principal_set_conductor": (people, lambda _: ["w2", "1"]),
    "principal_set_state": (people, lambda _: ["w2", "disabled"]),
    "profile_pause": (noop, lambda _: ["paused", "why"]),
    "profile_set": (noop, lambda _: ["max_jobs", str(next(_numbers))]),
    "project_limit": (noop, lambda _: ["p", "max_jobs", str(1_000 + next(_numbers))]),
    "quorum_add_participant": (opened_quorum, lambda scenario: [scenario.quorum, "w2"]),
    "quorum_close": (opened_quorum, lambda scenario: [scenario.quorum]),
    "quorum_open": (noop, lambda _: [str(uuid.uuid4()), "p", "d", "w"]),
    "quorum_remove_participant": (opened_quorum, lambda scenario: [scenario.quorum, "w"]),
    "task_add": (noop, lambda _: [f"t{next(_numbers)}"]),
    "task_close": (added_task, lambda scenario: [scenario.task]),
    "token_issue": (noop, lambda _: [f"{next(_numbers):012d}", "w", "tools", "d" * 64, "", "", "0"]),
    "token_revoke": (issued, lambda scenario: [scenario.task]),
    "maintenance_end": (kept_up, lambda _: ["u", "1", "1"]),
    "maintenance_leave": (kept_up, lambda _: ["u"]),
    "maintenance_take": (not_kept_up, lambda _: ["u", "60000"]),
}
BY_CONDUCTORS = ("job_create", "jobs_create", "lane_create", "lane_merge", "lane_set_state")
WITH_A_FENCE = ("job_hand_back", "job_renew")


# What the doors run for whoever presents a token, and only so.
FOR_TOKENS = ("job_requeue", "token_revoke")


def run(client: Redis, name: str, scenario: Scenario, arguments: list[str], token: str = "") -> Any:
    """Run a script as the Redis user of a client."""
    sha = client.script_load(scripts.script(name).text)
    caller = str(tokens.read(token)) if token else "c" if name in BY_CONDUCTORS else "w"
    fence = str(scenario.claim.fence) if name in WITH_A_FENCE else ""
    known_as = f"~{uuid.uuid4().hex[:12]}.0.1"
    head = (caller, "h", known_as, known_as[1:].rpartition(".")[0], "0" * 24, fence)
    return client.evalsha(sha, 1, keys.build_key(PROFILE, "profile"), *head, *arguments)


@pytest.mark.parametrize("name", WRITING)
def test_a_script_runs_wholly_in_its_roles_and_leaves_nothing_in_others(
    server: Server, scenario: Scenario, name: str
) -> None:
    prepare, arguments = RUNS[name]
    registry = scenario.queue.shampoo.registry
    for role in ROLES.values():
        scenario.cancel_jobs()
        prepare(scenario)
        token = registry.issue_token("w" if name == "token_revoke" else "c").token
        before, given = scenario.queue.contents(), arguments(scenario)
        with client_of(server, role.name) as client:
            presented = token if name in FOR_TOKENS and role.name == "door" else ""
            if presented or name not in role.scripts or role.name == "read":
                with pytest.raises(RedisError) as error:
                    run(client, name, scenario, given)
                assert error_code(error.value) == "NOPERM", error.value
                assert scenario.queue.contents() == before
            if name in role.scripts and role.name != "read":
                run(client, name, scenario, given, presented)
                assert scenario.queue.contents() != before
                scenario.queue.shampoo.ops.resume_profile()


@pytest.mark.parametrize("role", ROLES)
def test_a_role_may_name_the_keys_that_scripts_name_in_a_cluster(server: Server, role: str) -> None:
    for profile in (PROFILE, keys.GLOBAL_PROFILE) if role == "door" else (PROFILE,):
        named = (keys.build_key(profile, "profile"), keys.build_key(profile, "job", INVALID_ID))
        assert server.call("ACL", "DRYRUN", f"{role}-{PROFILE}", "EVALSHA", _OF_NOTHING, 2, *named) == "OK"


@pytest.mark.parametrize("role", ["client", "door", "operator"])
def test_every_tool_works(server: Server, scenario: Scenario, role: str) -> None:
    mode = Session(Shampoo.connect(url_of(server, role), profile=scenario.queue.profile))
    call_every_tool(mode, scenario)
    assert not mode.worker.claim_wait(timeout=0.05)
    mode.shampoo.close()
    assert scenario.queue.problems() == []


def test_a_client_may_not_administer_nor_read_beside_its_work(server: Server, scenario: Scenario) -> None:
    scenario.claim_job()
    with Shampoo.connect(url_of(server, "client"), profile=PROFILE) as shampoo:
        before = scenario.queue.contents()
        for act in (
            lambda: shampoo.registry.add_principal("x"),
            lambda: shampoo.ops.requeue(scenario.job),
            lambda: shampoo.ops.cancel(scenario.job, "why"),
            lambda: shampoo.ops.pause_profile(),
            lambda: shampoo.ops.expire(),
            lambda: shampoo.registry.tokens(),
        ):
            with pytest.raises(errors.Unavailable, match="lacks a permission"):
                act()
        assert scenario.queue.contents() == before
    with (
        Shampoo.connect(url_of(server, "client"), profile="another") as shampoo,
        pytest.raises(errors.Unavailable, match="lacks a permission"),
    ):
        shampoo.client("c").job_create(kind="k")
    with client_of(server, "client") as client:
        for command in (
            ("CONFIG", "GET", "*"),
            ("FLUSHALL",),
            ("KEYS", "*"),
            ("SCAN", "0"),
            ("SHUTDOWN",),
            ("ACL", "LIST"),
        ):
            with pytest.raises(NoPermissionError):
                client.execute_command(*command)
    assert server.call("KEYS", "shampoo:{another}:*") == []


def test_a_reader_reads_everything_and_writes_nothing(server: Server, scenario: Scenario) -> None:
    scenario.claim_job()
    before = scenario.queue.contents()
    with Shampoo.connect(url_of(server, "read"), profile=PROFILE) as shampoo:
        assert [event["event"] for event in shampoo.history(scenario.job)] == ["job.created", "job.claimed"]
        assert (shampoo.ops.job(scenario.job) or {})["owner"] == "w"
        assert [principal.client_id for principal in shampoo.registry.principals()] == ["c", "w", "w2"]
        with pytest.raises(errors.Unavailable, match="lacks a permission"):
            shampoo.client("c").job_create(kind="k", project="p")
    with client_of(server, "read") as client:
        assert client.hget(scenario.queue.key("job", scenario.job), "owner") == "w"
        assert client.memory_usage(scenario.queue.key("history")) > 0
        writing = {str(name) for name in server.call("ACL", "CAT", "write")}
        may = set(re.findall(r"\+([a-z|]+)", ROLES["read"].rule()))
        assert not writing & may
        for command in (
            ("DEL", scenario.queue.key("history")),
            ("HSET", scenario.queue.key("profile"), "seq", "1"),
            ("FLUSHDB",),
        ):
            with pytest.raises(NoPermissionError):
                client.execute_command(*command)
    assert scenario.queue.contents() == before


LOOKS = (
    *(
        ("status",),
        ("who",),
        ("job", "list"),
        ("lane", "list"),
        ("principal", "list"),
        ("kind", "list"),
        ("settings",),
    ),
    *(("history",), ("export",), ("verify",), ("doctor",), ("explain", "--claim", "w"), ("drain", "--list")),
)


@pytest.mark.parametrize("role", ["read", "operator"])
def test_the_command_line_looks_at_everything(server: Server, scenario: Scenario, role: str) -> None:
    scenario.claim_job()
    for line in (*LOOKS, ("job", "show", scenario.job), ("explain", scenario.job), ("history", scenario.job)):
        ended = Cli(scenario.queue).run(*line, env={"SHAMPOO_URL": url_of(server, role)})
        assert (ended.status, "permission" in ended.err) == (0, False), (line, ended.err)


def test_the_command_line_keeps_a_profile_as_an_operator(server: Server, scenario: Scenario) -> None:
    scenario.fail_job()
    scenario.queue.shampoo.ops.change_setting("keep_jobs", 0)
    for line in (
        ("doctor", "--repair"),
        ("prune",),
        ("expire",),
        ("pause", "--whole-profile"),
        ("resume", "--whole-profile"),
    ):
        ended = Cli(scenario.queue).run(*line, env={"SHAMPOO_URL": url_of(server, "operator")})
        assert ended.status == 0, (line, ended.err)
    assert scenario.queue.problems() == []


def test_a_server_for_others_needs_no_more_than_the_doors_have(server: Server, scenario: Scenario) -> None:
    registry = scenario.queue.shampoo.registry
    registry.grant("c", "*")
    tool, own, scrape = (registry.issue_token("c", scope=scope) for scope in ("tools", "ops:write", "metrics"))
    scenario.fail_job()
    with RunningServer(url_of(server, "door")) as door:

        async def pages() -> None:
            context = await door.service.auth.identify(own.token)
            operations = RegistryOperations(context.operator, context.identity.profile)
            await context.execute(Controls(context.operator, context.identity.profile).requeue(scenario.job))
            assert len((await context.execute(operations.tokens_page(None)))[0]) == 3
            sessions = SessionStore(door.service)
            assert await sessions.get(await sessions.create(own.token)) is not None
            await context.execute(operations.revoke_token(tool.token_id))

        assert door.request("GET", "/readyz").status == 200
        assert door.call("job_create", {"kind": "k", "project": "p"}, tool.token).status == 200
        assert b"shampoo_jobs" in door.request("GET", "/metrics", token=scrape.token).body
        asyncio.run_coroutine_threadsafe(pages(), door.uvicorn.loop).result(60)
        assert door.call("job_claim", {}, tool.token).status == 401
    scenario.queue.shampoo.ops.change_setting("keep_jobs", 0)
    scenario.worker.job_complete(job_id=scenario.worker.job_claim().job_id, outcome="completed")
    with Shampoo.connect(url_of(server, "door"), profile=PROFILE) as shampoo:
        shampoo.execute(Maintenance(PROFILE).once())
        assert scenario.queue.events()[-1] == "profile.pruned"
    with (
        Shampoo.connect(url_of(server, "client"), profile=PROFILE) as shampoo,
        pytest.raises(errors.Unavailable, match="lacks a permission"),
    ):
        shampoo.execute(Maintenance(PROFILE).once())
    assert scenario.queue.problems() == []


def test_an_operator_does_all_of_an_operators_work(server: Server, scenario: Scenario) -> None:
    scenario.fail_job()
    with Shampoo.connect(url_of(server, "operator"), profile=PROFILE, operator="o") as shampoo:
        ops, registry = shampoo.ops, shampoo.registry
        ops.requeue(scenario.job)
        ops.pause_kind("k")
        ops.resume_kind("k")
        ops.drain("project", "p")
        ops.resume("project", "p")
        ops.pause_profile()
        ops.resume_profile()
        ops.expire()
        ops.change_setting("max_jobs", 10_000)
        token = registry.issue_token("w")
        registry.revoke_token(token.token_id)
        assert shampoo.history(scenario.job)
    with client_of(server, "operator") as client:
        for command in (
            ("CONFIG", "GET", "*"),
            ("FLUSHALL",),
            ("SHUTDOWN",),
            ("DEL", "another"),
            ("EVAL", "return 1", "0"),
        ):
            with pytest.raises(NoPermissionError):
                client.execute_command(*command)
    assert scenario.queue.problems() == []
