"""Loading the function library on demand, and falling back to EVALSHA."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from shampoo_queue import Shampoo
from shampoo_queue.admin import libraries
from shampoo_queue.contract.errors import ConfigurationError, Unavailable
from shampoo_queue.transport import scripting, scripts
from shampoo_queue.transport.route import warn_once
from shampoo_queue.util.clock import now
from tests.conftest import program
from tests.support.cli import Cli
from tests.support.client_modes import ClientMode
from tests.support.proxy import Kind, Proxy
from tests.support.queue import Engine, Queue
from tests.support.servers import HOST, Server, free_port
from tests.transport.helpers import StartServer, count_commands, run_one_job


@pytest.fixture(params=["valkey", "redis"])
def binary(request: pytest.FixtureRequest) -> str:
    return program(request.param)


@pytest.fixture
def server(start_server: StartServer, binary: str) -> Server:
    return start_server(binary=binary)


@pytest.fixture
def shampoo(server: Server) -> Iterator[Shampoo]:
    """A client that never retries, because neither loading nor falling back may need retry time."""
    with Shampoo.connect(server.url, retry_seconds=0) as shampoo:
        yield shampoo


def test_library_is_reloaded_after_a_restart_or_flush(server: Server, shampoo: Shampoo) -> None:
    run_one_job(shampoo)
    server.kill()
    server.start()
    run_one_job(shampoo)
    server.call("FUNCTION", "FLUSH")
    assert len(shampoo.client("c").create_many([{"kind": "k"}] * 300)) == 300
    assert (count_commands(server, "function|load"), count_commands(server, "evalsha")) == (4, 0)


@pytest.mark.costly
def test_cli_commands_are_installed_after_an_interrupted_upload(server: Server, proxy: Proxy) -> None:
    with Shampoo.connect(proxy.url) as shampoo:
        upload = proxy.plan(Kind.LOSE_REPLY, command="FUNCTION")
        run_one_job(shampoo)
    assert upload.triggered.is_set()
    assert server.call("FUNCTION", "LIST", "LIBRARYNAME", "shampoo_cli")


@pytest.mark.costly
@pytest.mark.parametrize("command", ["FCALL", "FUNCTION"])
def test_fallback_if_a_command_is_missing(start_server: StartServer, binary: str, command: str) -> None:
    server = start_server("--rename-command", command, "", binary=binary)
    with Shampoo.connect(server.url, retry_seconds=0) as shampoo:
        run_one_job(shampoo)


@pytest.mark.parametrize("rule", ["-fcall", "-function"])
def test_fallback_if_a_command_is_denied(server: Server, mode: ClientMode, rule: str) -> None:
    server.call("ACL", "SETUSER", "default", rule)
    run_one_job(mode.connect(server.url, retry_seconds=0))
    assert server.call("INFO", "errorstats")["errorstat_NOPERM"] == {"count": 1}


@pytest.mark.costly
def test_library_that_cannot_be_loaded_is_reported_once_with_the_remedy(
    server: Server, caplog: pytest.LogCaptureFixture
) -> None:
    warn_once.cache_clear()  # an earlier server may have had this port
    server.call("ACL", "SETUSER", "default", "-function")
    for _ in range(2):
        with Shampoo.connect(server.url, retry_seconds=0) as shampoo:
            run_one_job(shampoo)
    assert [record.levelname for record in caplog.records if "shampoo scripts load" in record.message] == ["WARNING"]


@pytest.mark.costly
def test_every_engine_module_is_a_table_that_a_stand_in_can_replace(server: Server) -> None:
    library = scripts.library()
    modules = [name for name in library.modules if name.startswith("engine.")]
    types = ", ".join(f"type(require('{name}'))" for name in modules)
    assert set(server.call("EVAL", library.link("", library.resolve(modules), [f"return {{ {types} }}"]), 0)) == {
        "table"
    }


@pytest.mark.costly
def test_eval_caches_a_script_that_cannot_be_loaded(server: Server, mode: ClientMode) -> None:
    server.call("ACL", "SETUSER", "default", "-function", "-script")
    shampoo = mode.connect(server.url, retry_seconds=0)
    run_one_job(shampoo)
    server.call("ACL", "SETUSER", "default", "-eval")
    run_one_job(shampoo)
    with pytest.raises(Unavailable, match="lacks a permission"):
        shampoo.client("c").lane_list()


@pytest.mark.costly
@pytest.mark.parametrize("rule", ["+script", "-script"])
def test_fallback_keeps_a_pipeline_in_order(server: Server, shampoo: Shampoo, rule: str) -> None:
    run_one_job(shampoo)
    server.call("ACL", "SETUSER", "default", "-fcall", rule)
    client, payloads = shampoo.client("c"), [str(number) for number in range(300)]
    client.create_many([{"kind": "k", "payload": payload} for payload in payloads])
    assert [claim.payload for _ in range(4) for claim in client.claim_many(100)] == payloads


@pytest.mark.costly
def test_full_server_drains_without_the_library_and_loads_it_later(
    server: Server, shampoo: Shampoo, monkeypatch: pytest.MonkeyPatch
) -> None:
    run_one_job(shampoo)
    client = shampoo.client("c")
    client.job_create(kind="k")
    server.call("FUNCTION", "FLUSH")
    server.call("CONFIG", "SET", "maxmemory", 1)
    with pytest.raises(Unavailable, match="out of memory"):
        client.job_create(kind="k")
    assert client.complete(client.job_claim()).state == "completed"

    server.call("CONFIG", "SET", "maxmemory", 0)
    server.call("CONFIG", "RESETSTAT")
    monkeypatch.setattr(scripting, "now", lambda: now() + scripting.FALLBACK_SECONDS)
    run_one_job(shampoo)
    assert count_commands(server, "evalsha") == 0


@pytest.mark.costly
@pytest.mark.parametrize("loaded", [True, False])
def test_replica_serves_a_read_only_user(server: Server, shampoo: Shampoo, loaded: bool) -> None:
    run_one_job(shampoo)
    if not loaded:
        server.call("FUNCTION", "FLUSH")
    server.call("REPLICAOF", HOST, free_port())
    server.call("ACL", "SETUSER", "default", "-@write", "+function|load")
    assert len(shampoo.registry.principals()) == 1
    assert shampoo.transport.locator.scripting.uses_functions == loaded


@pytest.mark.costly
def test_mode_can_be_forced(server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SHAMPOO_SCRIPTING", "evalsha")
    with Shampoo.connect(server.url) as shampoo:
        run_one_job(shampoo)
    assert count_commands(server, "fcall") == 0

    monkeypatch.setenv("SHAMPOO_SCRIPTING", "functions")
    server.call("ACL", "SETUSER", "default", "-fcall")
    with Shampoo.connect(server.url) as shampoo, pytest.raises(Unavailable, match="FCALL"):
        run_one_job(shampoo)

    monkeypatch.setenv("SHAMPOO_SCRIPTING", "lua")
    with pytest.raises(ConfigurationError, match="SHAMPOO_SCRIPTING"):
        Shampoo.connect(server.url)


@pytest.mark.costly
def test_commands_list_load_and_prune_only_our_libraries(server: Server) -> None:
    old, kept, current = "shampoo_" + "0" * 12, "shampoo_" + "f" * 12, scripts.library().name
    for name in (old, kept, "shampoo_foreign"):
        server.call("FUNCTION", "LOAD", f"#!lua name={name}\nredis.register_function('{name}', function() end)")
    with closing(Queue(Engine("private", server.url, server.stop))) as queue:
        cli = Cli(queue)
        assert cli.done("scripts", "load") == cli.done("scripts", "load") == {"loaded": current}
        assert cli.done("scripts", "prune", "--keep", kept) == {"deleted": [old]}
        listed = cli.done("scripts", "list")["libraries"]
    assert listed == [{"name": current, "current": True}, {"name": kept, "current": False}]


def test_syntax_error_is_logged(queue: Queue, tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    (tmp_path / "registry").mkdir()
    (tmp_path / "registry" / "task_add.lua").write_text("-- Flags: none\nreturn return\n")
    with queue.connect(retry_seconds=0) as shampoo:
        queue.use_scripts(tmp_path)
        with pytest.raises(Unavailable, match="failed to load"):
            shampoo.registry.add_task()
    queue.use_scripts(None)
    assert "Error compiling" in caplog.text


def test_denied_library_command_names_the_permission(server: Server) -> None:
    with closing(Queue(Engine("private", server.url, server.stop))) as queue:
        server.call("ACL", "SETUSER", "default", "-function|list")
        with pytest.raises(ConfigurationError, match=r"function\|list"):
            libraries.list_libraries(queue.shampoo)
