"""Run the examples in the README and the documentation."""

import asyncio
import json
import logging
import re
import shlex
import subprocess
import sys
import urllib.request
from contextlib import closing
from importlib.machinery import ModuleSpec, SourceFileLoader
from importlib.util import module_from_spec
from itertools import pairwise
from pathlib import Path
from types import ModuleType
from typing import Any
from unittest.mock import patch

import pytest
from sqlalchemy import NullPool, event, text
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine

from shampoo_queue import App, Client, Shampoo
from shampoo_queue.contract import TOOLS
from shampoo_queue.contract.errors import ERRORS_BY_CODE
from tests.project.docs.pages import find_block, find_blocks, find_commands, find_printed
from tests.support.cli import Cli, plain
from tests.support.http_server import RunningServer
from tests.support.queue import Queue
from tests.support.servers import wait_until


@pytest.fixture(autouse=True)
def _use_temporary_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def conductor(queue: Queue) -> Client:
    """Register the principals that the guides assume."""
    queue.principal("worker-1", "shop")
    return queue.principal("conductor-1", "shop", conductor=True)


@pytest.mark.parametrize("page", [f"docs/how-to/{guide}.md" for guide in ("connect", "job-options", "dependencies")])
def test_program_prints_the_documented_output(
    page: str, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str], caplog: pytest.LogCaptureFixture
) -> None:
    examples = zip(find_blocks(page, "python"), find_blocks(page, "text"), strict=True)
    for program, output in examples:
        import_example("example", program, monkeypatch)
        assert capfd.readouterr() == (output, "")
    assert [record for record in caplog.records if record.levelno >= logging.WARNING] == []


def test_tutorial(queue: Queue) -> None:
    page, cli = "docs/tutorial-tools.md", Cli(queue)
    placeholders: dict[str, str] = {}
    for step in "".join(find_blocks(page, "console")).split("$ shampoo ")[1:]:
        command, _, expected = step.partition("\n")
        arguments = [placeholders.get(word, word) for word in shlex.split(command)]
        result = cli.run(*arguments, tty=True, env={"COLUMNS": "120"})
        output = plain(result.err + result.out.decode())
        pattern = re.escape("".join(expected.split())).replace("…", ".*")
        assert re.fullmatch(pattern, "".join(output.split())), f"{command}\n{output}"
        assert result.status == (1 if expected.partition(":")[0] in ERRORS_BY_CODE else 0), command
        for name, value in re.findall(r"^(job|lane|quorum|fence)(?:_id|:) +(\S+)", output, re.MULTILINE):
            placeholders[name.upper()] = value
    assert queue.events(placeholders["LANE"])[-1] == "lane.merged"


@pytest.mark.costly
def test_tutorial_program_runs_twice(monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]) -> None:
    monkeypatch.setenv("SHAMPOO_URL", "embedded://./data")
    page = "docs/tutorial-tools.md"
    for _ in range(2):
        import_example("example", find_block(page, "python"), monkeypatch)
        assert capfd.readouterr().out == find_block(page, "text")


@pytest.mark.parametrize(("language", "call"), [("console", "shampoo call {} "), ("python", ".{}(")])
def test_tutorial_calls_all_nine_tools(language: str, call: str) -> None:
    examples = "".join(find_blocks("docs/tutorial-tools.md", language))
    assert [tool.name for tool in TOOLS if call.format(tool.name) not in examples] == []


OPERATOR_GUIDES = ["archive", "monitoring", "on-call", "pause-and-drain", "repair", "retention-and-quotas", "schedules"]


@pytest.mark.parametrize("page", [*(f"docs/how-to/{guide}.md" for guide in OPERATOR_GUIDES), "lua/KEYS.md"])
def test_operator_guide(page: str, queue: Queue, conductor: Client) -> None:
    job_id = conductor.job_create(kind="render", project="shop").job_id
    commands = [command for command in find_commands(page, "shampoo") if command[0] != "serve"]  # that never exits
    assert commands
    for command in commands:
        arguments = command[: command.index(">")] if ">" in command else command
        with patch("shampoo_queue.cli.streams.wait_for_hangup", return_value=True):  # ends --follow
            result = Cli(queue).run(*(job_id if word == "JOB" else word for word in arguments))
        assert result.status == 0, (arguments, result.err)


@pytest.mark.integration
def test_worker_guide(queue: Queue, conductor: Client) -> None:
    page = "docs/how-to/workers.md"
    Path("images.py").write_text(find_block(page, "python", title="images.py"))
    jobs = [("resize", '{"width":640}'), ("render", "scene"), ("resize", '{"width":10001}')]
    resized, rendered, too_large = (
        conductor.job_create(kind=kind, payload=payload, project="shop").job_id for kind, payload in jobs
    )
    (arguments,) = find_commands(page, "shampoo", heading="Run a worker")
    result = Cli(queue).process(*arguments, "--burst")
    assert result.status == 0, result.err
    assert conductor.job(resized).result_ref == "resized:640"
    assert conductor.job(rendered).result_ref == "rendered:5"
    assert queue.events(too_large)[-1] == "job.released"


def test_http_guide(queue: Queue) -> None:
    page = "docs/how-to/http-and-mcp.md"
    for arguments in find_commands(page, "shampoo"):
        if ">" in arguments:
            *command, _, filename = arguments
            result = Cli(queue).run(*command)
            assert result.status == 0, (arguments, result.err)
            Path(filename).write_bytes(result.out)
    requests = find_commands(page, "curl", heading="Call the HTTP API")
    with RunningServer(queue.engine.url) as server:
        created, claimed = (emulate_curl(arguments, server.url) for arguments in requests)
    assert created == {"job_id": claimed["job_id"], "state": "queued"}


def test_job_for_another_language_stays_queued(queue: Queue, monkeypatch: pytest.MonkeyPatch) -> None:
    client = queue.principal("default", "default", conductor=True)
    monkeypatch.setenv("SHAMPOO_URL", queue.engine.url)
    monkeypatch.setenv("SHAMPOO_PROFILE", queue.profile)
    declaration = find_block("docs/how-to/other-languages.md", "python")
    module = import_example("example", f"{declaration}\n@app.job\ndef own(): ...", monkeypatch)
    module.app.run(burst=True)
    with closing(module.app):
        claim = client.job_claim(kind="greet")
        assert claim.payload == '{"name":"Ada"}'
        # The result of examples/worker.mjs must fit the declaration.
        client.complete(claim, result={"greeting": "Hello, Ada"})
        assert module.greet.handle(claim.job_id).result(timeout=10) == {"greeting": "Hello, Ada"}


def test_dashboard_guide_issues_a_token(queue: Queue) -> None:
    queue.principal("default", "default", conductor=True)
    (arguments,) = find_commands("docs/how-to/monitoring.md", "shampoo", heading="Sign in with a token")
    result = Cli(queue).run(*arguments)
    assert result.status == 0, result.err
    assert result.out.startswith(b"shp_")


def emulate_curl(arguments: list[str], base_url: str) -> Any:
    """Send the request that a curl command describes, and return the JSON response."""
    words = [re.sub(r"\$\(cat (.+)\)", lambda match: Path(match[1]).read_text().strip(), word) for word in arguments]
    headers = dict(value.split(": ", 1) for option, value in pairwise(words) if option == "-H")
    url = words[1].replace("http://127.0.0.1:8080", base_url)
    request = urllib.request.Request(url, words[words.index("-d") + 1].encode(), headers)
    with urllib.request.urlopen(request) as response:
        return json.load(response)


def import_example(name: str, source: str, monkeypatch: pytest.MonkeyPatch) -> ModuleType:
    """Run an example as a module that later examples can import."""
    loader = SourceFileLoader(name, f"{name}.py")  # from Python 3.15, a traceback warns of a module without one
    module = module_from_spec(ModuleSpec(name, loader))
    monkeypatch.setitem(sys.modules, name, module)
    exec(compile(source, f"{name}.py", "exec", dont_inherit=True), vars(module))
    return module


@pytest.mark.costly
def test_testing_guide(monkeypatch: pytest.MonkeyPatch) -> None:
    import_example("shop", find_block("docs/how-to/app.md", "python", title="shop.py"), monkeypatch)
    for title in ("test_shop.py", "test_handler.py"):
        source = find_block("docs/how-to/testing.md", "python", title=title)
        (name,) = re.findall(r"def (test_\w+)", source)
        getattr(import_example(name, source, monkeypatch), name)()


def test_sqlalchemy_recipe_keeps_each_connection_on_one_event_loop() -> None:
    app, sessions = App(), async_sessionmaker()
    names = {"Session": sessions, "TEST_DATABASE_URL": "sqlite+aiosqlite:///test.db", "NullPool": NullPool}
    recipe = find_block("docs/how-to/testing.md", "python", heading="Test with async SQLAlchemy")
    exec(recipe, {**names, "create_async_engine": create_async_engine})

    @event.listens_for(sessions().get_bind(), "checkout")
    def require_the_first_loop(_connection: Any, record: Any, _proxy: Any) -> None:
        """Make aiosqlite as strict as asyncpg, which would need a database server."""
        loop = asyncio.get_running_loop()
        assert record.info.setdefault("loop", loop) is loop, "attached to a different loop"

    @app.job(max_attempts=1)
    async def count_users() -> Any:
        async with sessions() as session:
            return await session.scalar(text("SELECT count(*) FROM users"))

    async def add_user() -> None:
        async with sessions.begin() as session:
            await session.execute(text("CREATE TABLE users AS SELECT 'Ada' AS name"))

    asyncio.run(add_user())
    with app.testing():
        assert count_users.enqueue().result() == 1


def test_enqueue_example(monkeypatch: pytest.MonkeyPatch) -> None:
    page = "docs/how-to/app.md"
    with import_example("shop", find_block(page, "python", title="shop.py"), monkeypatch).app.testing():
        exec(find_block(page, "python", heading="Enqueue a job"), {})


def test_request_id_example(monkeypatch: pytest.MonkeyPatch) -> None:
    page = "docs/how-to/app.md"
    orders = import_example("orders", find_block(page, "python", title="orders.py"), monkeypatch)
    with orders.app.testing():
        orders.request_id.set("req-7")
        assert orders.confirm.enqueue().result() == "req-7"


@pytest.mark.parametrize("guide", ["inside-a-job", "schedules", "workers"])
def test_definitions_are_accepted(guide: str, monkeypatch: pytest.MonkeyPatch) -> None:
    for source in find_blocks(f"docs/how-to/{guide}.md", "python"):
        import_example("example", source, monkeypatch)


@pytest.mark.costly
def test_readme_core_example_runs_twice(monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]) -> None:
    monkeypatch.setenv("SHAMPOO_URL", "embedded://./data")
    program = find_block("README.md", "python", heading="The nine tools")
    for _ in range(2):
        import_example("example", program, monkeypatch)
        assert capfd.readouterr() == (find_printed(program), "")


def test_readme_example_enqueues_before_the_worker_starts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SHAMPOO_URL", "embedded://./data")
    module, program = find_blocks("README.md", "python", heading="Run a job")
    Path("tasks.py").write_text(module)
    on_warning = "error" if sys.version_info < (3, 16) else "ignore"  # the Makefile says why
    command = [sys.executable, "-W", on_warning, "-c", program.replace("timeout=10", "timeout=90")]
    with (
        Shampoo.connect() as queue,
        subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as caller,
    ):
        wait_until(lambda: bool(queue.ops.jobs(kind="add").entries), "the job is enqueued", 60)
        subprocess.run([sys.executable, "-m", "shampoo_queue.cli", "work", "tasks:app", "--burst"], check=True)
        assert caller.communicate() == ("5\n", "")


@pytest.mark.parametrize(
    ("answer", "output"),
    [(True, "quoting order 7\npaying 20\n"), (False, "quoting order 7\n"), ("false", "quoting order 7\n")],
)
def test_readme_job_resumes(
    answer: object, output: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    source = find_block("README.md", "python", heading="Resume a job, and wait for a person")
    example = import_example("refunds", source, monkeypatch)
    with example.app.testing(interrupt=True) as worker:
        handle = example.refund.enqueue(7)
        worker.drain()
        handle.send("approval", answer)
        handle.result()
    assert capsys.readouterr().out == output


def test_tutorial_refunds_the_price_that_it_quoted(monkeypatch: pytest.MonkeyPatch) -> None:
    page = "docs/tutorial.md"
    source = "\n".join(find_block(page, "python", heading=each) for each in ("Write a job", "Wait for an approval"))
    tasks = import_example("tasks", source, monkeypatch)
    with tasks.app.testing() as worker:
        approved, declined = tasks.refund.enqueue_many([("cake",), ("cake",)])
        worker.drain()
        tasks.PRICES["cake"] = 50
        approved.send("approval", True)
        declined.send("approval", "no")
        assert (approved.result(), declined.result()) == (5, 0)
