"""Settings from the environment, the local principal and `shampoo init`."""

from __future__ import annotations

import asyncio
import shlex
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from typing import Any

import pytest

from shampoo_queue import App, AsyncShampoo, Shampoo
from shampoo_queue.contract.errors import ConfigurationError, Denied, Unauthenticated
from tests.support.cli import Cli
from tests.support.queue import Queue


@pytest.mark.extras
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


def test_shared_server_needs_the_init_command_that_the_error_names(queue: Queue) -> None:
    cli, url = Cli(queue), f"unix://{queue.connection_options['path']}"
    with Shampoo.connect(url, profile=queue.profile, project="my shop") as shampoo:
        client = shampoo.client()
        assert "shampoo init" in str(client.create_many([{"kind": "k"}])[0])
        assert not shampoo.registry.principals()
        cli.done("init", "--project", "my shop", "--worker-only")
        with pytest.raises(Denied) as caught:
            client.enqueue(kind="k")
        command = shlex.split(str(caught.value).partition("run: shampoo ")[2])
        assert [cli.done(*command)["changed"] for _ in range(2)] == [True, False]
        assert client.job(client.enqueue(kind="k").job_id).project == "my shop"
        with pytest.raises(Denied, match=r"--project other$"):
            client.enqueue(kind="k", project="other")
        assert str(client.create_many([{"kind": "k"}, {"kind": "k", "project": "b"}])[1]).endswith("--project b")


def test_disabled_principal_stays_disabled(queue: Queue) -> None:
    Cli(queue).done("init")
    queue.shampoo.registry.disable_principal("default")
    assert "principal enable" in Cli(queue).run("init").err
    with pytest.raises(Unauthenticated):
        queue.shampoo.client().job_claim()


@pytest.mark.extras
@pytest.mark.parametrize(("variable", "argument", "expected"), [("", None, 10), ("2", None, 2), ("2", 0, 0)])
def test_retry_seconds_come_from_the_app_or_the_environment(
    monkeypatch: pytest.MonkeyPatch, variable: str, argument: float | None, expected: float
) -> None:
    monkeypatch.setenv("SHAMPOO_RETRY_SECONDS", variable)
    with closing(App("memory://retry", retry_seconds=argument)) as app:
        assert app.queue.retry_seconds == expected
    with Shampoo.connect("memory://retry", retry_seconds=argument) as queue:
        assert queue.retry_seconds == expected
