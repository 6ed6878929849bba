"""Help, start-up, error messages and exit statuses."""

import re
import subprocess
import sys
from pathlib import Path
from unittest.mock import Mock

import click
import pytest

from shampoo_queue.cli.invocation import ExitStatus
from shampoo_queue.cli.root import COMMANDS, shampoo
from shampoo_queue.client import Ops
from shampoo_queue.client.environment import DURABILITY_SECONDS
from shampoo_queue.operations.queries.records import STATUSES
from tests.cli.helpers import UNKNOWN_ID, add_jobs, walk
from tests.support.cli import Cli


@pytest.mark.costly
@pytest.mark.parametrize("columns", ["50", "80"])
def test_help_is_complete_and_never_truncated(cli: Cli, columns: str) -> None:
    pages = {}
    for path, command in walk(shampoo):
        result = cli.run(*path, "--help", env={"COLUMNS": columns})
        assert (result.status, result.err) == (0, "")
        pages[path] = "".join(result.out.decode().split())
        assert command.help, path
        summary = "".join(command.help.split("\n\n")[0].split())
        assert summary in pages[path[:-1]], path
        assert all(param.help for param in command.params if isinstance(param, click.Option)), path
        flags = [flag for param in command.params for flag in param.opts]
        assert len(flags) == len(set(flags)), path
    assert {("call", "job_claim"), ("token", "rotate")} < pages.keys()


def test_root_help_groups_the_commands(cli: Cli) -> None:
    text = cli.run("--help").out.decode()
    assert "\nInspect:\n  status " in text
    assert "\nRun a service:\n  work " in text


def test_root_help_lists_every_exit_status(cli: Cli) -> None:
    statuses = cli.run("--help").out.decode().partition("Exit status:")[2]
    assert [int(number) for number in re.findall("[0-9]+", statuses)] == sorted(ExitStatus)


def test_root_help_repeats_each_summary_exactly() -> None:
    summaries = {path[0]: command.short_help for path, command in walk(shampoo) if len(path) == 1}
    assert {name: entry.summary for name, entry in COMMANDS.items()} == summaries


def test_root_help_shows_the_default_wait_for_durability(cli: Cli) -> None:
    words = cli.run("--help").out.decode().split()
    assert f"that level. Default: {DURABILITY_SECONDS:g}. " in " ".join(words)


@pytest.mark.parametrize("action", ["retry", "run-now", "cancel"])
def test_help_lists_exactly_the_statuses_that_an_action_accepts(cli: Cli, action: str) -> None:
    page = " ".join(cli.run("job", action, "--help").out.decode().split())
    listed = page.partition("Filter by status: ")[2].partition(".")[0].split(", ")
    assert set(listed) == {name for name in STATUSES if cli.run("job", action, "--status", name, "-y").status == 0}


@pytest.mark.parametrize(("tool", "is_shown"), [("job_complete", True), ("job_renew", True), ("job_list", False)])
def test_help_shows_the_fence_only_where_it_counts(cli: Cli, tool: str, is_shown: bool) -> None:
    assert (b"--fence" in cli.run("call", tool, "--help").out) == is_shown


def test_hidden_fence_is_still_accepted(cli: Cli) -> None:
    assert cli.done("call", "job_list", "--as", "w", "--fence", "1")["jobs"] == []


def test_time_that_the_error_for_run_at_suggests_is_accepted(cli: Cli) -> None:
    enqueue = ("call", "job_enqueue", "--as", "c", "--kind", "k", "--project", "p", "--run-at")
    suggestion = cli.run(*enqueue, "tomorrow").err.partition("such as ")[2].split()[0]
    assert cli.done(*enqueue, suggestion)["state"] == "queued"


def imported_modules(stderr: str) -> set[str]:
    return {line.rpartition("|")[2].strip() for line in stderr.splitlines()}


@pytest.mark.costly
@pytest.mark.parametrize("option", ["--version", "--help"])
def test_version_and_help_load_no_command_and_no_library(cli: Cli, option: str) -> None:
    result = cli.process(option, env={"PYTHONPROFILEIMPORTTIME": "1"})
    imported = imported_modules(result.err)
    assert result.status == 0
    assert "click" in imported
    assert not imported & {"asyncio", "pydantic", "redis", "rich", "shampoo_queue.cli.output"}


@pytest.mark.costly
def test_piped_call_skips_heavy_imports(cli: Cli) -> None:
    result = cli.process("call", "job_claim", "--as", "w", env={"PYTHONPROFILEIMPORTTIME": "1"})
    imported = imported_modules(result.err)
    assert result.json == {"claimed": False}
    assert "click" in imported
    assert not imported & {"rich", "starlette", "mcp", "shampoo_queue.worker"}


@pytest.mark.costly
def test_installed_script_prints_the_version() -> None:
    output = subprocess.check_output([Path(sys.executable).with_name("shampoo"), "--version"], text=True)
    assert re.fullmatch(r"shampoo \d+\.\d+\S*\n", output)


def test_shell_completion_offers_tools(cli: Cli) -> None:
    env = {"_SHAMPOO_COMPLETE": "bash_complete", "COMP_WORDS": "shampoo call job_c", "COMP_CWORD": "2"}
    offered = cli.run(env=env).out.decode().split()
    assert offered == ["plain,job_claim", "plain,job_complete", "plain,job_create", "plain,job_cancel"]


@pytest.mark.parametrize(
    ("line", "hint"),
    [
        ("", "Usage: shampoo"),
        ("nonsense", "No such command"),
        ("call job_claim --nonsense 1", "No such option"),
        ("call job_create --as c --args {} --lane_id=", "cannot be combined with --lane-id"),
        ("demo --workers 1", "--workers"),
        ("pause", "exactly one of --kind"),
        ("pause --kind k --reason why", "--reason requires"),
        ("pause --whole-profile --wait", "cannot be combined"),
        ("kind limit k 0", "range"),
        ("settings keep_jobs", "Expected NAME=VALUE"),
        ("settings keep_jobs=5 keep_jobs=6", "twice"),
        ("history c --cursor-file cursor", "whole profile"),
        ("history --after 1 --all", "at most one"),
        ("history --after 1 --since 1h", "at most one"),
        ("history --limit 0", "--limit"),
        ("top --every abc", "--every"),
        ("top --count 0", "--count"),
        ("token issue w --scope everything", "tools:read"),
        ("explain", "exactly one"),
        ("explain ID --claim w", "exactly one"),
        ("explain ID --kind k", "require --claim"),
        ("job retry", "either JOB_ID or filters"),
        ("job retry ID --kind k", "either JOB_ID or filters"),
        ("job cancel --reason x", "either JOB_ID or filters"),
        ("job cancel ID --project p --reason x", "either JOB_ID or filters"),
        ("job list --all --limit 5", "--all cannot"),
    ],
)
def test_usage_error_exits_2_and_writes_nothing(cli: Cli, line: str, hint: str) -> None:
    before = cli.queue.contents()
    result = cli.run(*line.split())
    assert (result.status, result.out) == (2, b"")
    assert hint in result.err
    assert cli.queue.contents() == before


@pytest.mark.parametrize(
    ("line", "error"),
    [
        ("call job_create --as w --kind k --project p", "1 denied"),
        ("call job_claim --as \udcff", "1 unauthenticated"),
        ("call job_claim --as=", "1 unauthenticated"),
        ("call job_create --as c", "1 invalid_argument"),
        ("call job_create --as c --kind caf\udce9", "1 invalid_argument"),
        ("call job_claim --as w --kind=", "1 invalid_argument"),
        ("call job_claim --as w --request-id=", "1 invalid_argument"),
        ("call job_release --as w --job-id x --fence=", "1 invalid_argument"),
        ("call job_release --as w --job-id x --fence 1.0", "1 invalid_argument"),
        ("principal add c", "1 principal_exists"),
        ("principal add \udcff", "2 invalid_argument"),
        ("principal list --operator \udcff", "2 invalid_argument"),
        ("token revoke \udcff", "1 unknown_token"),
        ("token issue w --expires 999999999999d", "2 invalid_argument"),
        ("kind limit k 5 --rate often", "2 invalid_argument"),
        (f"job show {UNKNOWN_ID}", "1 job_not_found"),
        (f"lane show {UNKNOWN_ID}", "1 unknown_lane"),
        (f"explain {UNKNOWN_ID}", "1 job_not_found"),
        ("job show \udcff", "1 job_not_found"),
        ("job cancel --kind k --reason=", "2 invalid_argument"),
        ("job list --status bogus", "2 invalid_argument"),
        ("job list --cursor x", "2 invalid_argument"),
        ("history --since bogus", "2 invalid_argument"),
        ("history --after -1", "2 invalid_argument"),
        ("history \udcff", "2 invalid_argument"),
        ("settings keep_jobs=5 keep_history=many", "2 invalid_argument"),
        ("settings keep_jobs=5 bogus=", "2 invalid_argument"),
        ("settings --project p max_jobs=5 keep_jobs=5", "2 invalid_argument"),
        ("task list --profile=", "2 configuration"),
        ("task list --profile \udcff", "2 configuration"),
        ("task list --url unix:///nowhere/redis.sock", "3 unavailable"),
        ("task list --url embedded:///dev/null/x", "3 unavailable"),
    ],
)
def test_rejection_is_one_line_and_writes_nothing(cli: Cli, line: str, error: str) -> None:
    add_jobs(cli)
    before = cli.queue.contents()
    assert cli.run(*line.split()).error == error
    assert cli.queue.contents() == before


@pytest.mark.parametrize(
    ("error", "name"), [(KeyError("secret"), "KeyError"), (OSError(28, "No space", "secret"), r"OSError \(No space\)")]
)
def test_bug_reports_its_location_but_not_its_message(
    cli: Cli, monkeypatch: pytest.MonkeyPatch, error: Exception, name: str
) -> None:
    monkeypatch.setattr(Ops, "controls", Mock(side_effect=error))
    result = cli.run("kind", "list")
    assert result.status == 1
    assert re.fullmatch(rf"internal: internal error: {name} at (\w+\.py:\d+(, )?)+\n", result.err)


def test_script_error_reports_the_lua_line(cli: Cli) -> None:
    cli.queue.command("SET", cli.queue.key("principal", "broken"), "not a hash")
    result = cli.run("call", "job_claim", "--as", "broken")
    cli.queue.command("DEL", cli.queue.key("principal", "broken"))
    assert result.error == "1 internal"
    assert re.search(r"\w+\.lua:\d+", result.err)


def test_quarantined_job_is_a_warning(cli: Cli) -> None:
    job_id = add_jobs(cli)[0]
    key = cli.queue.key("job", job_id)
    cli.queue.command("HSET", key, "attempts", "many")
    result = cli.run("call", "job_claim", "--as", "w")
    cli.queue.command("HSET", key, "attempts", "0")
    cli.queue.shampoo.ops.cancel(job_id, "corrupt")
    assert (result.status, result.json) == (0, {"claimed": False})
    assert re.fullmatch(rf"warning: job {job_id} .*\n", result.err)


def test_multiline_server_error_is_printed_on_one_line(cli: Cli, tmp_path: Path) -> None:
    folder = tmp_path / "queue"
    (folder / "appendonlydir").mkdir(parents=True)
    (folder / "appendonlydir" / "appendonly.aof.manifest").write_text("nonsense\n")
    folder.chmod(0o700)
    result = cli.run("task", "list", "--url", f"embedded://{folder}")
    assert result.error == "3 unavailable"
    assert "damaged" in result.err
