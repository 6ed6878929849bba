"""Linking Lua modules: scopes, dependencies, versions and error locations."""

from pathlib import Path

import pytest

from shampoo_queue.contract.errors import Internal
from shampoo_queue.storage.protocol import ScriptCall, run_step
from shampoo_queue.transport import scripts
from tests.support.queue import Queue

MAIN = "-- Flags: no-writes\nlocal a = require('lib.a')\nreturn function() return { a() } end"


def write_sources(folder: Path, files: dict[str, str]) -> Path:
    for name, text in {"jobs/main": MAIN, **files}.items():
        path = folder / f"{name}.lua"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
    return folder


@pytest.mark.parametrize(
    ("files", "message"),
    [
        ({}, "missing module: jobs.main -> lib.a"),
        ({"lib/a": "require('lib.b')", "lib/b": "require('lib.a')"}, "cycle: jobs.main -> lib.a -> lib.b -> lib.a"),
        ({"jobs/main": "return 1"}, "Flags"),
        ({"admin/main": MAIN}, "two scripts"),
    ],
)
def test_invalid_sources_are_rejected(tmp_path: Path, files: dict[str, str], message: str) -> None:
    with pytest.raises(scripts.LinkError, match=message):
        _ = scripts.Library(write_sources(tmp_path, files)).text


def test_library_name_depends_on_code_and_flags(tmp_path: Path) -> None:
    def name_of(module: str, main: str = MAIN) -> str:
        return scripts.Library(write_sources(tmp_path, {"lib/a": module, "jobs/main": main})).name

    assert name_of("return 1") == name_of("return 1") != name_of("return 2")
    assert name_of("return 1") != name_of("return 1", MAIN.replace("no-writes", "none"))


@pytest.mark.parametrize("engine", ["embedded", "redis7"], indirect=True)
@pytest.mark.parametrize("scripting", ["functions", "evalsha"])
def test_reading_another_modules_local_fails_with_file_and_line(
    queue: Queue, tmp_path: Path, scripting: str, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setenv("SHAMPOO_SCRIPTING", scripting)
    module = "-- Comment\nrequire('engine.b')\n\nreturn function()\n  return private + 1\nend"
    queue.use_scripts(write_sources(tmp_path, {"lib/a": module, "engine/b": "local private = 1\nreturn {}"}))
    with queue.connect() as shampoo, pytest.raises(Internal):
        shampoo.execute(run_step(ScriptCall("main", ())))
    assert "lib/a.lua:5" in caplog.text


def test_two_versions_run_side_by_side(queue: Queue, tmp_path: Path) -> None:
    for version in (1, 2, 1):
        queue.use_scripts(write_sources(tmp_path / str(version), {"lib/a": f"return function() return {version} end"}))
        assert queue.run_script("main") == [version]
    assert queue.shampoo.transport.locator.scripting.uses_functions


def test_every_module_is_used() -> None:
    library = scripts.library()
    roots = ["cli.commands", *(script.module for script in library.scripts.values())]
    assert set(library.resolve(roots)) == set(library.modules)
