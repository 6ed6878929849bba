"""Every kind of file that a command reads: as editors save it, too large, or not a regular file."""

import os
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

import pytest

from shampoo_queue import App, Worker
from shampoo_queue.admin import ScanState
from tests.support.cli import Cli, CliResult
from tests.support.large_files import write_pipe


class Kind(NamedTuple):
    """A command line, in which {} is the file, with a valid content and the file's limit in bytes."""

    command: str
    text: str
    limit: int
    name: str = "input"

    def run(self, cli: Cli, path: Path | str) -> CliResult:
        return cli.run(*self.command.format(path, folder=Path(path).parent).split())

    def write(self, cli: Cli, folder: Path, respell: Callable[[str], bytes]) -> Path:
        path = folder / self.name
        path.write_bytes(respell(self.text.replace("URL", cli.env["SHAMPOO_URL"])))
        path.chmod(0o600)
        return path


URL = Kind("job list --url-file {}", "URL\n", 2**16)
SECRETS = Kind("pump --burst --secrets {}", '{\n"*": null\n}\n', 2**24)
PLAN = Kind("conduct {}", 'repo = "."\n', 2**22, "plan.toml")
CURSOR = Kind("history --cursor-file {}", "1\n", 2**16)
ARCHIVE = Kind("history --resume {}", '{"cursor":"history:1"}\n', 2**24)
SCAN = Kind("doctor --resume {}", ScanState("doctor").to_json(), 2**27)
ACL = Kind("acl add {folder} --profile shop", "user default off\n", 2**24, "users.acl")
CA = Kind("pump --burst --ca-file {}", "", 2**24)
REWRITTEN = [CURSOR, ARCHIVE, SCAN, ACL]
PARSED = [URL, SECRETS, *REWRITTEN]
PEM = CA


def for_each(*kinds: object) -> pytest.MarkDecorator:
    return pytest.mark.parametrize("kind", kinds, ids=lambda kind: kind.command)


@for_each(*PARSED)
def test_file_saved_on_windows_works(cli: Cli, tmp_path: Path, kind: Kind) -> None:
    path = kind.write(cli, tmp_path, lambda text: (text + "\n").replace("\n", "\r\n").encode("utf-8-sig"))
    result = kind.run(cli, path)
    assert result.status == 0, result.err


@for_each(*PARSED, PLAN)
def test_utf16_is_named_and_left_unchanged(cli: Cli, tmp_path: Path, kind: Kind) -> None:
    path = kind.write(cli, tmp_path, lambda text: text.encode("utf-16"))
    before = path.read_bytes()
    result = kind.run(cli, path)
    assert (result.status, path.read_bytes()) == (2, before)
    assert str(path) in result.err
    assert "it is UTF-16; save it as UTF-8" in result.err


def test_utf16_without_a_mark_is_named(cli: Cli, tmp_path: Path) -> None:
    assert "UTF-16" in PLAN.run(cli, PLAN.write(cli, tmp_path, lambda text: text.encode("utf-16-le"))).err


@for_each(*PARSED, PLAN, PEM)
def test_oversized_file_is_refused_with_its_name_and_limit(cli: Cli, tmp_path: Path, kind: Kind) -> None:
    path = kind.write(cli, tmp_path, lambda _text: b"")
    os.truncate(path, 2**33)
    result = kind.run(cli, path)
    assert result.status == 2
    assert str(path) in result.err
    assert f"larger than the limit of {kind.limit:,} bytes" in result.err


def test_file_may_reach_its_limit(cli: Cli, tmp_path: Path) -> None:
    for size, status in ((CURSOR.limit, 0), (CURSOR.limit + 1, 2)):
        (tmp_path / "cursor").write_text("1".ljust(size))
        assert CURSOR.run(cli, tmp_path / "cursor").status == status


@for_each(*PARSED, PLAN, PEM)
def test_endless_device_is_refused(cli: Cli, tmp_path: Path, kind: Kind) -> None:
    (tmp_path / kind.name).symlink_to("/dev/zero")
    result = kind.run(cli, tmp_path / kind.name)
    assert result.status == 2
    assert ("not a regular file" if kind in REWRITTEN else "larger than the limit") in result.err


@for_each(*REWRITTEN)
def test_file_that_is_rewritten_cannot_be_a_pipe(cli: Cli, tmp_path: Path, kind: Kind) -> None:
    os.mkfifo(tmp_path / kind.name)
    assert kind.run(cli, tmp_path / kind.name).status == 2


@for_each(*PARSED[:2])
def test_pipe_is_read_once(cli: Cli, tmp_path: Path, kind: Kind) -> None:
    os.mkfifo(tmp_path / kind.name)
    with ThreadPoolExecutor() as threads:
        threads.submit(kind.write, cli, tmp_path, str.encode)
        assert kind.run(cli, tmp_path / kind.name).status == 0


@pytest.mark.parametrize("command", [CA.command, "serve --port 0 --tls-cert {} --tls-key /nowhere"])
def test_oversized_pem_pipe_is_refused(cli: Cli, tmp_path: Path, command: str) -> None:
    path = write_pipe(tmp_path / "pipe", b"\n" * (CA.limit + 1))
    result = CA._replace(command=command).run(cli, path)
    assert result.status == 2
    assert f"{path}: it is larger than the limit of {CA.limit:,} bytes" in result.err


@pytest.mark.parametrize("command", [CA.command, "serve --port 0 --tls-cert {0} --tls-key {0}"])
@pytest.mark.parametrize(
    ("content", "cause"),
    [(b"", "it is empty"), (b"-----BEGIN CERTIFICATE-----\rMIIB\r", "its lines end with a carriage return alone")],
)
def test_unusable_pem_file_names_the_cause(cli: Cli, tmp_path: Path, command: str, content: bytes, cause: str) -> None:
    path = CA.write(cli, tmp_path, lambda _text: content)
    result = CA._replace(command=command).run(cli, path)
    assert result.status == 2
    assert f"{path}: {cause}" in result.err


def test_scan_starts_from_an_empty_file(cli: Cli, tmp_path: Path) -> None:
    assert SCAN.run(cli, SCAN.write(cli, tmp_path, lambda _text: b"")).status == 0


def test_invalid_field_of_a_saved_scan_is_named(cli: Cli, tmp_path: Path) -> None:
    path = SCAN.write(cli, tmp_path, lambda text: text.replace('"passes": 1', '"passes": null').encode())
    assert SCAN.run(cli, path).err.endswith("its field passes is missing or invalid\n")


@pytest.mark.parametrize("depth", [64, 100_000])
@for_each(PARSED[1], SCAN)
def test_deep_json_is_refused(cli: Cli, tmp_path: Path, kind: Kind, depth: int) -> None:
    path = kind.write(cli, tmp_path, lambda _text: b'{"command": "doctor", "a":%s}' % (b"[" * depth + b"]" * depth))
    result = kind.run(cli, path)
    assert result.status == 2
    assert "nested too deeply (over 64 levels)" in result.err


def test_byte_order_mark_of_a_payload_is_stored_but_not_parsed(cli: Cli) -> None:
    payload = '\ufeff{"name": "Ada"}\r\n'
    app = App(cli.env["SHAMPOO_URL"], profile=cli.env["SHAMPOO_PROFILE"], principal="w")
    worker = Worker()
    worker.handles("plain")(lambda job: job.json())

    @app.job
    def greet(name: str) -> dict[str, str]:
        return {"name": name}

    create = ("call", "job_create", "--as", "c", "--project", "p", "--payload", "-", "--kind")
    job_ids = [cli.done(*create, kind, input=payload.encode())["job_id"] for kind in ("greet", "plain")]
    with closing(app):
        app.run(burst=True)
    worker.run(cli.queue.shampoo, principal="w", burst=True)
    for job_id in job_ids:
        job = cli.done("job", "show", job_id, "--payload")
        assert (job["payload"], job["result"]) == (payload, '{"name":"Ada"}')


def test_archive_with_other_line_endings_is_not_cut(cli: Cli, tmp_path: Path) -> None:
    path = ARCHIVE.write(cli, tmp_path, lambda text: text.replace("\n", "\r").encode() * 2)
    before = path.read_bytes()
    assert (ARCHIVE.run(cli, path).status, path.read_bytes()) == (2, before)


@pytest.mark.parametrize(
    ("kind", "text", "ending"),
    [
        (PLAN, 'rounds = 1\r\nrepo =\u00a0"."', "(at line 2, column 7); the character there is NO-BREAK SPACE"),
        (PLAN, 'repo = "."\rrounds = 1', "(at line 1, column 11); the character there is CARRIAGE RETURN"),
        (PLAN, "repo = \r\n", "(at line 1, column 8)"),
        (SCAN, "{\n“a”: 1}", "(at line 2, column 1); the character there is LEFT DOUBLE QUOTATION MARK"),
        (SCAN, "{", "(at line 1, column 2)"),
    ],
)
def test_syntax_error_says_where_and_what(cli: Cli, tmp_path: Path, kind: Kind, text: str, ending: str) -> None:
    assert kind.run(cli, kind.write(cli, tmp_path, lambda _text: text.encode())).err.endswith(f"{ending}\n")
