"""The shape of the public API: connecting, result objects, and parity between sync and async."""

import asyncio
import inspect
import pickle
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from shampoo_queue import AsyncClient, AsyncShampoo, Client, Shampoo
from shampoo_queue.client import AsyncOps, AsyncRegistry, Ops, Registry
from shampoo_queue.contract import errors
from tests.client.helpers import JOB
from tests.support.client_modes import ClientMode
from tests.support.queue import Clock, Queue


def list_parameters(method: Any) -> list[str]:
    return [str(parameter) for parameter in inspect.signature(method).parameters.values()]


def public_methods(cls: type) -> dict[str, Any]:
    return {name: method for name, method in inspect.getmembers(cls, callable) if not name.startswith("_")}


@pytest.mark.parametrize(
    "sync_class, async_class",
    [(Shampoo, AsyncShampoo), (Client, AsyncClient), (Registry, AsyncRegistry), (Ops, AsyncOps)],
)
def test_sync_and_async_classes_have_the_same_documented_methods(sync_class: type, async_class: type) -> None:
    assert public_methods(sync_class).keys() == public_methods(async_class).keys()
    for name, method in public_methods(sync_class).items():
        async_method = getattr(async_class, name)
        assert list_parameters(method) == list_parameters(async_method)
        assert method.__doc__, name
        assert not inspect.iscoroutinefunction(method)
        assert inspect.iscoroutinefunction(async_method) == (name not in ("connect", "client", "on_enqueue"))


def test_bound_method_shows_the_signature_of_its_operation(queue: Queue) -> None:
    signature = inspect.signature(queue.shampoo.registry.grant)
    assert (list(signature.parameters), signature.return_annotation) == (["principal", "project"], bool)


@pytest.mark.parametrize(
    "option, value", [("profile", "a{b}"), ("profile", 7), ("retry_seconds", -1), ("retry_seconds", 46)]
)
def test_connect_rejects_invalid_options(option: str, value: Any) -> None:
    with pytest.raises(errors.ConfigurationError, match=option):
        Shampoo.connect("memory://", **{option: value})


def test_connect_fails_if_the_server_is_unreachable(mode: ClientMode, tmp_path: Path) -> None:
    with pytest.raises(errors.Unavailable):
        mode.connect(f"unix://{tmp_path}/missing", retry_seconds=0)


@pytest.mark.parametrize("url", ["redis://127.0.0.1:1", "http://127.0.0.1:1"])
def test_outage_on_the_first_call_is_unavailable(url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    if url.startswith("http"):
        monkeypatch.setenv("SHAMPOO_TOKEN", "token")

    async def call() -> None:
        queue = AsyncShampoo.connect(url, retry_seconds=0)
        try:
            await queue.client().job_claim()
        finally:
            await queue.close()

    for first_call in (lambda: Shampoo.connect(url, retry_seconds=0), lambda: asyncio.run(call())):
        with pytest.raises(errors.Unavailable, match=f"cannot reach .*{url}") as raised:
            first_call()
        assert raised.value.retryable and not raised.value.outcome_unknown
        assert "127.0.0.1" not in raised.value.message


def test_async_client_connects_on_its_first_call(queue: Queue, client: Client) -> None:
    shampoo = AsyncShampoo.connect(queue.engine.url, profile=queue.profile)
    with asyncio.Runner() as runner:
        created = runner.run(shampoo.client("c").job_create(kind="k", project="p"))
        runner.run(shampoo.close())
    assert client.job(created.job_id).state == "queued"


def open_sockets() -> set[str]:
    targets = []
    for descriptor in Path("/proc/self/fd").iterdir():
        with suppress(FileNotFoundError):  # The directory listing's own descriptor.
            targets.append(str(descriptor.readlink()))
    return {target for target in targets if target.startswith("socket:")}


@pytest.mark.parametrize("engine", ["embedded", "cluster", "sentinel"], indirect=True)
@pytest.mark.skipif(not Path("/proc/self/fd").is_dir(), reason="needs /proc to list sockets")
def test_close_is_idempotent_and_closes_only_its_own_sockets(queue: Queue, client: Client, mode: ClientMode) -> None:
    mode.runner.run(asyncio.sleep(0))  # The event loop has sockets too.
    before = open_sockets()
    shampoo = mode.open(queue)
    shampoo.registry.principals()
    assert open_sockets() - before
    shampoo.close()
    shampoo.close()
    mode.runner.run(asyncio.sleep(0))
    assert not open_sockets() - before
    assert client.lane_list().count == 0


def test_typed_result_keeps_metadata_out_of_its_json(client: Client, clock: Clock) -> None:
    job_id = client.job_create(kind="k", project="p").job_id
    clock.advance(0.987)
    claim = client.job_claim(lease_seconds=10, request_id="r-1")
    assert claim
    assert claim.model_dump() == {
        "claimed": True,
        "job_id": job_id,
        "kind": "k",
        "payload": "",
        "lease_until": "2027-01-15T08:00:10.987Z",
        "attempts": 1,
    }
    assert (claim.fence, claim.request_id, claim.replayed, claim.durability) == (clock.now, "r-1", False, "memory")
    assert pickle.loads(pickle.dumps(claim)).fence == clock.now


def test_empty_claim_is_falsy(client: Client) -> None:
    claim = client.job_claim()
    assert not claim
    assert (claim.job_id, claim.payload, claim.attempts, claim.fence) == ("", "", 0, None)
    assert client.call("job_claim") == {"claimed": False}


def test_call_returns_a_dict_with_metadata(client: Client) -> None:
    created = client.call("job_create", JOB, request_id="r-1")
    assert created == {"job_id": client.job_claim().job_id, "state": "queued"}
    assert (created.meta.request_id, created.meta.replayed, created.meta.fence) == ("r-1", False, None)
    repeated = client.call("job_create", JOB | {"lane_id": None}, request_id="r-1")
    assert (repeated, repeated.meta.replayed) == (created, True)


def test_holder_can_be_overridden_for_one_call(queue: Queue, client: Client) -> None:
    job_id = client.call("job_create", JOB, holder="conversation-9")["job_id"]
    client.job_claim()
    assert (client.principal, client.holder) == ("c", "h")
    assert [event.holder for event in queue.shampoo.history(job_id)] == ["conversation-9", "h"]
