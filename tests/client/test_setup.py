"""Settings from the environment, the local principal and `shampoo init`."""

import asyncio
import shlex
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from typing import Any, cast

import pytest

from shampoo_queue import App, AsyncShampoo, Client, Shampoo, Worker
from shampoo_queue.contract.errors import ConfigurationError, Denied, Unauthenticated
from tests.support.bulk import collect_results
from tests.support.cli import Cli
from tests.support.queue import Queue


def test_arguments_override_the_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in {
        "URL": "memory://a",
        "PROFILE": "b",
        "PRINCIPAL": "c",
        "PROJECT": "d",
        "DURABILITY": "",
    }.items():
        monkeypatch.setenv(f"SHAMPOO_{name}", value)
    with Shampoo.connect() as queue:
        assert (queue.url, queue.profile, queue.client().principal, queue.project) == ("memory://a", "b", "c", "d")
    monkeypatch.setenv("SHAMPOO_URL_FILE", "missing")
    with Shampoo.connect("memory://w", profile="x", principal="y", project="") as queue:
        assert (queue.url, queue.profile, queue.client().principal, queue.project) == ("memory://w", "x", "y", "")
    monkeypatch.setenv("SHAMPOO_DURABILITY_SECONDS", "soon")
    with pytest.raises(ConfigurationError, match="SHAMPOO_DURABILITY_SECONDS"):
        Shampoo.connect("memory://w")


def test_racing_connections_set_up_one_local_principal(queue: Queue) -> None:
    async def create(project: str) -> str:
        async with AsyncShampoo.connect(queue.engine.url, profile=queue.profile, project=project) as shampoo:
            created: Any = await shampoo.client().create_many([{"kind": "k"}])
            return (await shampoo.client().job(created[0].job_id)).project

    with ThreadPoolExecutor(8) as executor:
        assert "".join(executor.map(asyncio.run, map(create, "aabbccdd"))) == "aabbccdd"
    assert len(queue.shampoo.registry.principals()) == 1


def connect_as_to_a_shared_server(queue: Queue, **options: Any) -> Shampoo:
    return Shampoo.connect(f"unix://{queue.connection_options['path']}", profile=queue.profile, **options)


def describe_principals(queue: Queue) -> list[tuple[str, bool, tuple[str, ...]]]:
    return [(each.name, each.conductor, each.grants) for each in queue.shampoo.registry.principals()]


FIRST_CALLS: dict[str, Callable[[Client], object]] = {
    "single": lambda client: client.enqueue(kind="k"),
    "batch": lambda client: [created.job_id for created in cast(Any, client.create_many([{"kind": "k"}] * 1500))],
    "claim": lambda client: client.job_claim(),
    "query": lambda client: client.lane_list(),
}


@pytest.mark.parametrize("call", FIRST_CALLS)
def test_first_call_sets_up_a_profile_without_principals(
    queue: Queue, call: str, caplog: pytest.LogCaptureFixture
) -> None:
    with connect_as_to_a_shared_server(queue, project="shop") as shampoo:
        shampoo.ops.status()
        assert describe_principals(queue) == []
        FIRST_CALLS[call](shampoo.client())

    assert describe_principals(queue) == [("default", True, ("shop",))]
    assert f"set up the new profile {queue.profile}" in caplog.text and "gone" not in caplog.text
    assert queue.shampoo.ops.status().jobs["queued"] == {"single": 1, "batch": 1500}.get(call, 0)


def test_racing_first_calls_all_succeed(queue: Queue, caplog: pytest.LogCaptureFixture) -> None:
    def create(_number: int) -> str:
        with connect_as_to_a_shared_server(queue) as shampoo:
            return shampoo.client().enqueue(kind="k").job_id

    with ThreadPoolExecutor(8) as executor:
        assert len(set(executor.map(create, range(8)))) == 8
    assert caplog.text.count("set up the new profile") == 1


def test_first_worker_is_granted_the_projects_that_it_serves(queue: Queue) -> None:
    worker = Worker(projects=["shop"])
    worker.handles("k")(print)
    with connect_as_to_a_shared_server(queue) as shampoo:
        worker.run(shampoo, burst=True)
    assert describe_principals(queue) == [("default", True, ("default", "shop"))]


def test_named_principal_is_never_set_up(queue: Queue) -> None:
    with connect_as_to_a_shared_server(queue, principal="default") as shampoo:
        for client in (shampoo.client(), shampoo.client("default")):
            with pytest.raises(Unauthenticated):
                client.enqueue(kind="k")
    assert describe_principals(queue) == []


def test_first_call_cannot_grant_itself_every_project(queue: Queue) -> None:
    with connect_as_to_a_shared_server(queue) as shampoo:
        collect_results(
            shampoo.client().create_many, [{"kind": "k", "project": project} for project in ("*", "shop", "x" * 999)]
        )
    assert describe_principals(queue) == [("default", True, ("default", "shop"))]


def test_token_for_the_default_principal_sets_it_up(queue: Queue) -> None:
    cli = Cli(queue)
    url = f"unix://{queue.connection_options['path']}"
    assert cli.run("token", "issue", "other", "--url", url).status == 1
    assert describe_principals(queue) == []
    assert cli.run("token", "issue", "default", "--url", url).status == 0
    assert describe_principals(queue) == [("default", True, ("default",))]


def test_profile_with_a_principal_needs_the_init_command_that_the_error_names(queue: Queue) -> None:
    cli = Cli(queue)
    queue.shampoo.registry.add_principal("web")
    queue.shampoo.registry.disable_principal("web")
    with connect_as_to_a_shared_server(queue, project="my shop") as shampoo:
        client = shampoo.client()
        assert "shampoo init" in str(collect_results(client.create_many, [{"kind": "k"}])[0])
        assert len(shampoo.registry.principals()) == 1
        cli.done("init", "--project", "my shop", "--worker-only")
        with pytest.raises(Denied) as caught:
            client.enqueue(kind="k")
        command = shlex.split(str(caught.value).partition("run: shampoo ")[2])
        assert [cli.done(*command)["changed"] for _ in range(2)] == [True, False]
        assert client.job(client.enqueue(kind="k").job_id).project == "my shop"
        with pytest.raises(Denied, match=r"--project other$"):
            client.enqueue(kind="k", project="other")
        assert str(collect_results(client.create_many, [{"kind": "k"}, {"kind": "k", "project": "b"}])[1]).endswith(
            "--project b"
        )


@pytest.mark.parametrize(
    ("method", "arguments", "role"),
    [
        ("job_claim", {}, "worker"),
        ("claim_many", {"count": 2}, "worker"),
        ("lane_review", {"lane_id": "l", "decision": "submit"}, "worker"),
        ("lane_review", {"lane_id": "l", "decision": "approve"}, "conductor"),
        ("enqueue", {"kind": "k"}, "conductor"),
        ("enqueue", {"kind": "k", "lane_id": "l"}, "conductor"),
        ("cancel", {"job_id": "j"}, "conductor"),
    ],
)
def test_advice_grants_the_least_role(queue: Queue, method: str, arguments: dict[str, object], role: str) -> None:
    with queue.connect(principal="box") as shampoo, pytest.raises(Unauthenticated) as caught:
        getattr(shampoo.client(), method)(**arguments)
    command = shlex.split(str(caught.value).partition("run: shampoo ")[2])
    assert Cli(queue).done(*command)["role"] == role
    assert describe_principals(queue) == [("box", role == "conductor", ("default",))]


def test_init_that_fails_changes_nothing(queue: Queue) -> None:
    queue.principal("box", "shop")
    queue.shampoo.registry.disable_principal("box")
    before = describe_principals(queue)
    assert Cli(queue).run("init", "--as", "box").status != 0
    assert describe_principals(queue) == before


def test_command_line_names_init_for_a_second_project(queue: Queue) -> None:
    create = ("call", "job_enqueue", "--url", f"unix://{queue.connection_options['path']}", "--kind", "k")
    Cli(queue).done(*create, "--project", "shop")
    assert "shampoo init" in Cli(queue).run(*create).err


def test_disabled_principal_stays_disabled(queue: Queue) -> None:
    Cli(queue).done("init")
    queue.shampoo.registry.disable_principal("default")
    assert "principal enable" in Cli(queue).run("init").err
    with pytest.raises(Unauthenticated):
        queue.shampoo.client().job_claim()


@pytest.mark.parametrize(("variable", "argument", "expected"), [("", None, 10), ("2", None, 2), ("2", 0, 0)])
def test_retry_seconds_come_from_the_app_or_the_environment(
    monkeypatch: pytest.MonkeyPatch, variable: str, argument: float | None, expected: float
) -> None:
    monkeypatch.setenv("SHAMPOO_RETRY_SECONDS", variable)
    with closing(App("memory://retry", retry_seconds=argument)) as app:
        assert app.queue.retry_seconds == expected
    with Shampoo.connect("memory://retry", retry_seconds=argument) as queue:
        assert queue.retry_seconds == expected
