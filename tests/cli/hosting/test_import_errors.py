"""What `work` and `pump` say when the application cannot be imported."""

import re
from pathlib import Path

import pytest

from tests.support.cli import Cli
from tests.support.queue import Queue

BAD_JSON = "import json\njson.loads('MARKER')\n"
BAD_JOB = "from shampoo_queue import App\nApp().job(retries=3)(print)\n"


@pytest.fixture
def cli(queue: Queue, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Cli:
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    Path("broken_tasks.py").write_text("import prices\n")
    return Cli(queue)


@pytest.mark.parametrize(
    "source, error",
    [
        (BAD_JSON, "JSONDecodeError"),
        (BAD_JOB, "InvalidArgument"),
        ("\nimport not_installed", "ModuleNotFoundError"),
        ("\ndef unfinished(", "SyntaxError"),
        ("import ast\nast.literal_eval('(')", "SyntaxError"),
        ("from xml.etree.ElementTree import XML\nXML('')", "ParseError"),
        ("import pydantic\npydantic.TypeAdapter(int).validate_json('')", "ValidationError"),
    ],
)
def test_traceback_and_summary_name_the_applications_line(cli: Cli, source: str, error: str) -> None:
    Path("prices.py").write_text(source)
    result = cli.run("work", "broken_tasks")
    assert (result.status, result.out) == (2, b"")
    assert re.findall(r'File ".*?([^/]+)", line (\d+)', result.err)[:2] == [
        ("broken_tasks.py", "1"),
        ("prices.py", "2"),
    ]
    assert source.splitlines()[1] in result.err
    assert not re.search(r"importlib|shampoo_queue/app", result.err)
    assert re.fullmatch(rf"configuration: .* imported: {error}: .* \(prices\.py:2\)", result.err.splitlines()[-1])


def test_installed_application_is_told_from_its_libraries(cli: Cli, monkeypatch: pytest.MonkeyPatch) -> None:
    package = Path("site-packages/installed_shop").absolute()
    package.mkdir(parents=True)
    (package / "__init__.py").write_text("from . import prices")
    (package / "prices.py").write_text(BAD_JSON)
    monkeypatch.syspath_prepend(package.parent)
    assert cli.run("work", "installed_shop").err.endswith("(prices.py:2)\n")


def test_traceback_has_the_cause_and_is_masked_and_escaped(cli: Cli) -> None:
    Path("prices.py").write_text("raise ValueError from OSError('postgres://ann:hunter2@db/shop \x1b[2J')")
    log = cli.run("work", "broken_tasks").err
    assert "OSError: postgres://***@db/shop \\x1b[2J" in log
    assert "hunter2" not in log and "\x1b" not in log


def test_secrets_module_gets_the_summary_without_source_lines(cli: Cli) -> None:
    Path("prices.py").write_text(BAD_JSON)
    result = cli.run("pump", "--secrets-from", "broken_tasks:find")
    assert result.error == "2 configuration"
    assert result.err.endswith("(prices.py:2)\n") and "MARKER" not in result.err
