"""The documentation holds: it builds strictly, its links lead somewhere, its commands exist, its tutorial runs."""

from __future__ import annotations

import ast
import os
import re
import shlex
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from dataclasses import dataclass, field
from html.parser import HTMLParser
from importlib.util import find_spec
from pathlib import Path
from typing import Any
from urllib.parse import unquote, urlsplit

import click
import pytest

from scripts.generate import ROOT
from scripts.reference import commands as reference
from shampoo_queue import Shampoo
from shampoo_queue.cli.app import shampoo
from shampoo_queue.contract.errors import ERRORS_BY_CODE
from shampoo_queue.transport.embedded import default_path
from tests.conftest import IN_CI
from tests.project.docs import terminal

DOCS = ROOT / "docs"
GENERATED = DOCS / "reference"
WRITTEN = sorted(path for path in DOCS.rglob("*.md") if GENERATED not in path.parents)
NAMES = [str(path.relative_to(DOCS)) for path in WRITTEN]
FENCED = re.compile(r"^( *)```([a-z]*)(?: title=\"(.*?)\")?\n(.*?)^\1```$", re.DOTALL | re.MULTILINE)
BUILDING = ("mkdocs", "material")


def blocks(page: Path, language: str) -> list[tuple[str, str]]:
    """Give a page's blocks of a language, each with its title."""
    found = FENCED.findall(page.read_text("utf-8"))
    return [(title, text) for _, named, title, text in found if named == language]


# The built site -------------------------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The site, as CI builds it."""
    missing = [name for name in BUILDING if find_spec(name) is None]
    if missing:
        assert not IN_CI, "what builds the docs is always there in CI"
        pytest.skip("what builds the docs is not installed: make docs installs it")
    folder = tmp_path_factory.mktemp("site")
    command = [sys.executable, "-m", "mkdocs", "build", "--strict", "--site-dir", str(folder)]
    # Never --quiet, which hides the warnings from --strict. No way to another host: what the build fetched would fail.
    env = {**os.environ, "http_proxy": "http://127.0.0.1:9", "https_proxy": "http://127.0.0.1:9"}
    done = subprocess.run(command, cwd=ROOT, env=env, capture_output=True, text=True, timeout=100, check=False)
    assert done.returncode == 0, done.stderr
    return folder


@dataclass
class Page(HTMLParser):
    """What a built page refers to, and the places in it that others can refer to."""

    path: Path
    to: list[str] = field(default_factory=list)
    places: set[str] = field(default_factory=set)

    def __post_init__(self) -> None:
        super().__init__()
        self.feed(self.path.read_text("utf-8"))

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        for name, value in attrs:
            if name in ("href", "src", "srcset", "action", "poster") and value is not None:
                self.to.append(value)
            elif name == "id" and value:
                self.places.add(value)


@pytest.fixture(scope="module")
def built(site: Path) -> dict[Path, Page]:
    return {path: Page(path) for path in site.rglob("*.html")}


def test_the_site_has_every_page(site: Path, built: dict[Path, Page]) -> None:
    wanted = {site / path.relative_to(DOCS).with_suffix(".html") for path in DOCS.rglob("*.md")}
    assert wanted <= set(built)
    assert len(wanted) >= 25


def test_every_link_leads_somewhere(site: Path, built: dict[Path, Page]) -> None:
    astray = []
    for path, page in built.items():
        if path.name == "404.html":
            continue  # its links begin at the root of a server
        for link in page.to:
            parts = urlsplit(link)
            target = (path.parent / unquote(parts.path)).resolve() if parts.path else path
            target = target / "index.html" if target.is_dir() else target
            place = unquote(parts.fragment)
            if not target.is_file() or (place and target in built and place not in built[target].places | {"__top"}):
                astray.append(f"{path.relative_to(site)}: {link}")
    assert not astray
    assert sum(len(page.to) for page in built.values()) > 1_000


def test_nothing_refers_to_another_host(site: Path, built: dict[Path, Page]) -> None:
    foreign = {link for page in built.values() for link in page.to if re.match(r"\s*([a-z+.-]+:)?//|\w+:", link)}
    assert not foreign
    styles = list(site.rglob("*.css"))
    assert styles
    for path in styles:
        assert not re.search(r"(url\(|@import)\s*['\"]?(https?:)?//", path.read_text("utf-8")), path.name
    for path in site.rglob("*.svg"):
        assert not re.findall(r"https?://(?!www\.w3\.org/)", path.read_text("utf-8")), path.name


# What the pages say ---------------------------------------------------------------------------------------------


def commands(text: str) -> Iterator[str]:
    """Give the lines of ``shampoo`` that a page shows, in blocks and between words."""
    plain = FENCED.sub("", text)
    shown = [block for _, language, _, block in FENCED.findall(text) if language in ("sh", "console", "bash")]
    for block in shown:
        for line in block.replace("\\\n", " ").splitlines():
            yield from re.findall(r"(?:^|[\s(;&|])(shampoo [^|;&>#]*)", line.removeprefix("$ "))
    yield from re.findall(r"`(shampoo [^`]*)`", plain)


def parsed(line: str) -> list[str]:
    """Hold a line against the tree of commands; give the words that no option and no argument takes."""
    words = shlex.split(line)[1:]
    context = shampoo.make_context("shampoo", [], resilient_parsing=True)
    context.resilient_parsing = False
    command: click.Command = shampoo
    while True:
        parser = command.make_parser(context)
        _, rest, _ = parser.parse_args(args=words)
        if not isinstance(command, click.Group) or not rest:
            return [] if isinstance(command, click.Group) else rest
        below = command.get_command(context, rest[0].replace("_", "-")) or command.get_command(context, rest[0])
        assert below is not None, f"there is no command {rest[0]!r}"
        context = click.Context(below, info_name=rest[0], parent=context)
        command, words = below, rest[1:]


@pytest.mark.parametrize("name", NAMES)
def test_every_command_that_a_page_shows_exists(name: str) -> None:
    for line in commands((DOCS / name).read_text("utf-8")):
        try:
            over = parsed(line)
        except (click.UsageError, AssertionError) as wrong:
            raise AssertionError(f"{line}: {wrong}") from None
        assert not over, f"{line}: nothing takes {over}"


@pytest.mark.parametrize("line", ["shampoo statsu", "shampoo job list --standnig x", "shampoo job show A B"])
def test_a_command_that_does_not_exist_is_noticed(line: str) -> None:
    try:
        assert parsed(line)
    except (click.UsageError, AssertionError):
        return


@pytest.mark.parametrize("name", NAMES)
def test_every_file_of_the_project_that_a_page_names_is_there(name: str) -> None:
    for path in re.findall(r"`((?:deploy|examples|benchmarks|tests)/[\w./-]*)`", (DOCS / name).read_text("utf-8")):
        assert (ROOT / path).exists(), path


@pytest.mark.parametrize("name", NAMES)
def test_every_program_that_a_page_shows_can_be_read(name: str) -> None:
    for _, program in blocks(DOCS / name, "python"):
        ast.parse(program)


def test_every_variable_that_is_read_is_in_the_reference() -> None:
    sources = "".join(path.read_text("utf-8") for path in (ROOT / "shampoo_queue").rglob("*.py"))
    read = set(re.findall(r"\"(SHAMPOO_[A-Z_]+)\"", sources.replace(Path(reference.__file__).read_text("utf-8"), "")))
    assert read == {name for name in reference.ENVIRONMENT if name.startswith("SHAMPOO_")}


def test_every_page_is_in_the_navigation() -> None:
    listed = set(re.findall(r"[\w/-]+\.md", (ROOT / "mkdocs.yml").read_text("utf-8")))
    assert listed == {str(path.relative_to(DOCS)) for path in DOCS.rglob("*.md")}


# What the pages promise to work -----------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.timeout(400)  # some thirty programs, one after the other
def test_the_tutorial_runs_as_written(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Every line, in order, in an empty home; what the page shows is what the terminal shows."""
    tutorial = DOCS / "tutorial.md"
    for title, program in blocks(tutorial, "python"):
        (tmp_path / title).write_text(program, "utf-8")
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.delenv("XDG_DATA_HOME", raising=False)
    env = terminal.environment(HOME=str(tmp_path), NO_COLOR="1")
    session = "".join(block for _, block in blocks(tutorial, "console"))
    steps = [step.partition("\n") for step in session.removeprefix("$ ").split("\n$ ")]
    assert len(steps) > 25
    known: dict[str, str] = {}
    first, _, shown = steps.pop(0)
    _step(first, shown, known, env, tmp_path)  # this one starts the server by itself; for the others one stays up
    with Shampoo.connect(f"embedded://{default_path()}"):
        for line, _, shown in steps:
            _step(line, shown, known, env, tmp_path)


_PRINTED = {
    "JOB": r"job_id +(\S+)",
    "FENCE": r"fence: +(\d+)",
    "QUORUM": r"quorum_id +(\S+)",
    "LANE": r"lane_id +(\S+)",
}


def _step(line: str, shown: str, known: dict[str, str], env: dict[str, str], folder: Path) -> None:
    words = re.sub(r"\b(JOB|FENCE|QUORUM|LANE)\b", lambda found: known[found[0]], line)
    status, printed = terminal.run(words, env, folder)
    plain = terminal.plain(printed)
    pattern = re.escape(" ".join(shown.split())).replace("…", ".*?").replace(r"\ .*?", r"\ ?.*?")
    assert re.fullmatch(pattern, " ".join(plain.split())), f"$ {words}\n{printed}"
    assert status == (1 if shown.partition(":")[0] in ERRORS_BY_CODE else 0), words
    for name, wanted in _PRINTED.items():
        if found := re.findall(wanted, plain):
            known[name] = found[-1]


def test_the_tests_that_a_page_shows_pass(tmp_path: Path) -> None:
    for title, program in blocks(DOCS / "how-to" / "test.md", "python"):
        (tmp_path / title).write_text(program, "utf-8")
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", str(tmp_path)]
    env = {**os.environ, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    done = subprocess.run(command, cwd=tmp_path, env=env, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 0, done.stdout
    assert "3 passed" in done.stdout


def test_the_workers_of_the_guide_are_workers(monkeypatch: pytest.MonkeyPatch) -> None:
    (program,) = (text for _, text in blocks(DOCS / "how-to" / "workers.md", "python") if "Worker()" in text)
    module: dict[str, Any] = {"__name__": "pictures"}
    exec(compile(program, "pictures.py", "exec"), module)
    assert set(module["worker"]._handlers) == {"resize", "render"}


def test_what_a_page_installs_is_offered() -> None:
    offered = set(tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]["optional-dependencies"])
    for page in WRITTEN:
        for extras in re.findall(r"shampoo_queue\[([\w,]+)\]", page.read_text("utf-8")):
            assert set(extras.split(",")) <= offered, page.name
