"""Global options, environment variables and connection errors."""

import base64
import json
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import quote

import pytest

from shampoo_queue import Shampoo
from tests.cli.helpers import add_jobs
from tests.support import servers
from tests.support.cli import Cli
from tests.support.servers import Server, free_port

SECRET = "s3cr€t/päss@wörd"
QUOTED_SECRET = quote(SECRET, safe="")
SECRET_FRAGMENTS = [base64.b64encode(SECRET.encode()).decode(), "s3cr", "wörd", QUOTED_SECRET[-12:]]
UNREACHABLE_DURABILITY = {"SHAMPOO_DURABILITY": "replicated:1", "SHAMPOO_DURABILITY_SECONDS": "0.01"}


@pytest.fixture(scope="module")
def unsafe(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    """A password-protected server with eviction and without persistence."""
    options = ("--requirepass", SECRET, "--maxmemory-policy", "allkeys-lru")
    with Server(servers.valkey(), tmp_path_factory.mktemp("unsafe"), *options) as server:
        yield server


@pytest.mark.parametrize("position", range(4))
def test_global_options_override_the_environment_in_any_position(cli: Cli, position: int) -> None:
    arguments = ["call", "job_claim", "--kind=k"]
    arguments[position:position] = ["--url", cli.env["SHAMPOO_URL"], "--profile", cli.env["SHAMPOO_PROFILE"], "--json"]
    wrong_env = {"SHAMPOO_URL": "redis://127.0.0.1:1/0", "SHAMPOO_PROFILE": "elsewhere", "SHAMPOO_PRINCIPAL": "w"}
    assert cli.done(*arguments, env=wrong_env) == {"claimed": False}


def test_last_value_of_a_repeated_option_wins(cli: Cli) -> None:
    assert cli.run("call", "--as", "nobody", "job_claim").error == "1 unauthenticated"
    assert cli.done("call", "--as", "nobody", "job_claim", "--as", "w")


def test_underscores_work_in_option_names(cli: Cli) -> None:
    add_jobs(cli)
    claim = cli.done("call", "job_claim", "--as", "w", "--lease_seconds", "60", "--request_id=r1")
    released = cli.done("call", "job_release", "--as", "w", "--job_id", claim["job_id"])
    assert released == {"job_id": claim["job_id"], "state": "queued"}


def test_as_overrides_shampoo_client(cli: Cli) -> None:
    env = {"SHAMPOO_PRINCIPAL": "w"}
    assert cli.done("call", "job_claim", env=env) == {"claimed": False}
    assert cli.run("call", "job_claim", "--as", "nobody", env=env).error == "1 unauthenticated"
    assert cli.run("call", "--as", "nobody", "job_claim", env=env).error == "1 unauthenticated"


@pytest.mark.parametrize("env", [{}, {"SHAMPOO_PRINCIPAL": ""}])
def test_as_is_optional_on_the_embedded_server(cli: Cli, env: dict[str, str]) -> None:
    for options, project in [((), "default"), (("--project", "shop"), "shop")]:
        job_id = cli.done("call", "job_create", "--kind", "k", *options, env=env)["job_id"]
        assert cli.done("call", "job_claim", env=env)["job_id"] == job_id
        assert cli.done("job", "show", job_id)["project"] == project


@pytest.mark.parametrize("position", [0, 1, 3])
def test_operator_is_recorded(cli: Cli, position: int) -> None:
    line = ["task", "add", "t"]
    line[position:position] = ["--operator", "ops@night"]
    cli.done(*line)
    assert [event.actor for event in cli.queue.shampoo.history("t")] == ["ops@night"]


def test_operator_defaults_to_the_user_name(cli: Cli) -> None:
    cli.done("task", "add", "t", env={"SHAMPOO_OPERATOR": "", "LOGNAME": "ada"})
    assert [event.actor for event in cli.queue.shampoo.history("t")] == ["ada"]


def test_url_file_overrides_the_environment_but_not_the_option(cli: Cli, tmp_path: Path) -> None:
    file, url = tmp_path / "url", cli.env["SHAMPOO_URL"]
    cli.env |= {"SHAMPOO_URL": "invalid", "SHAMPOO_URL_FILE": str(file)}
    assert cli.done("principal", "list", "--url", url)["count"] == 2
    assert "cannot read SHAMPOO_URL_FILE" in cli.run("principal", "list").err
    file.write_text("\n")
    assert "first line" in cli.run("principal", "list").err
    file.write_text(f"{url}\nignored\n")
    assert cli.done("principal", "list")["count"] == 2


@pytest.mark.parametrize(
    "line",
    [
        "job cancel --kind EMPTY --reason x",
        "job retry --kind EMPTY",
        "job retry --cause EMPTY",
        "job cancel --error EMPTY",
        "job list --kind EMPTY",
        "job list --lane-id EMPTY",
        "job list --owner EMPTY",
        "job list --status EMPTY",
        "lane list --quorum-id EMPTY",
        "lane list --assignee EMPTY",
        "lane list --state EMPTY",
        "explain --claim w --kind EMPTY",
        "explain --claim w --holder EMPTY",
        "explain --claim EMPTY",
        "history EMPTY",
        "history --since EMPTY",
        "history --after EMPTY",
        "pause --kind EMPTY",
        "resume --kind EMPTY",
        "pause --principal EMPTY",
        "pause --holder EMPTY",
        "kind limit EMPTY 1",
    ],
)
def test_empty_value_is_rejected_instead_of_ignored(cli: Cli, line: str) -> None:
    add_jobs(cli)
    before = cli.queue.contents()
    result = cli.run(*("" if word == "EMPTY" else word for word in line.split()))
    assert result.error == "2 invalid_argument", result.err
    assert "invalid argument" not in result.err
    assert cli.queue.contents() == before


@pytest.mark.parametrize("line", ["status", "who", "job list", "lane list", "explain --claim w", "history"])
def test_unused_profile_prints_a_warning(cli: Cli, line: str) -> None:
    profile = f"{cli.queue.profile[:50]}-not"
    result = cli.run(*line.split(), "--profile", profile)
    assert (result.status, result.err) == (0, f"warning: profile {profile} has no events yet\n")
    assert json.loads(result.out)
    assert cli.run(*line.split()).err == ""


def test_claim_is_printed_when_durability_is_not_reached(cli: Cli) -> None:
    add_jobs(cli)
    result = cli.run("call", "job_claim", "--as", "w", "--meta", env=UNREACHABLE_DURABILITY)
    assert (result.status, result.json["result"]["claimed"]) == (3, True)
    assert result.json["meta"]["fence"] > 0
    assert "not replicated:1" in result.err


@pytest.mark.costly
def test_operator_results_are_printed_when_durability_is_not_reached(cli: Cli) -> None:
    cli.env |= UNREACHABLE_DURABILITY
    issued = cli.run("--json", "token", "issue", "w")
    rotated = cli.run("--json", "token", "rotate", issued.json["token_id"])
    paused, opened = cli.run("pause", "--kind", "k"), cli.run("quorum", "open", "p")
    assert {issued.status, rotated.status, paused.status, opened.status} == {3}
    assert rotated.json["token"].startswith("shp_")
    assert paused.json["changed"] is True
    assert opened.json["quorum_id"] == cli.queue.shampoo.registry.quorums()[0].quorum_id


@pytest.mark.parametrize(
    "url",
    [
        "",
        "localhost",
        "http://localhost",
        "redis://localhost:port",
        "redis://localhost:99999",
        "redis://localhost/0?socket_timeout=soon",
        "redis://localhost/0?nonsense=1",
        "redis+sentinel://localhost",
        "redis+sentinel://localhost/service/x",
        "redis+sentinel://localhost/service?socket_timeout",
        "redis+sentinel://localhost:99999/service",
        "redis+cluster://localhost?socket_timeout=soon",
        "redis+cluster://[::1",
        "redis+cluster://",
    ],
)
def test_malformed_url_is_a_configuration_error(cli: Cli, url: str) -> None:
    assert cli.run("principal", "list", "--url", url).error == "2 configuration"


@pytest.mark.costly
def test_unsafe_server_settings_are_warnings(cli: Cli, unsafe: Server) -> None:
    result = cli.run("task", "list", "--url", unsafe.url)
    assert (result.status, result.json) == (0, {"tasks": [], "count": 0})
    assert len(result.err.splitlines()) == 2
    assert all(line.startswith("warning: redis://***@127.0.0.1:") for line in result.err.splitlines())
    assert not any(secret in result.err for secret in SECRET_FRAGMENTS)


@pytest.mark.parametrize(
    "url",
    [
        "redis://:{secret}x@{unsafe}/0",
        "redis://user:{secret}@{unsafe}/0",
        "redis://{unsafe}/0?password={secret}x",
        "redis://:{secret}@{unreachable}/0",
        "rediss://{unreachable}/0?ssl_password={secret}",
        "redis+sentinel://:{secret}@{unreachable}/service",
        "redis+sentinel://{unreachable}/service?sentinel_password={secret}",
        "redis+cluster://:{secret}@{unreachable}",
        "redis://:{secret}@{unreachable}/0?socket_timeout=soon",
        "redis+cluster://:{secret}@{unreachable}?socket_timeout=soon",
        "redis://:{secret}@[{unreachable}",
        "redis+cluster://:{secret}@[{unreachable}",
        "redis://user:s3cr/wörd@{unreachable}",
        "redis://user:two wörds s3cr@{unreachable}",
        "http://:{secret}@{unreachable}",
        "redis://{unreachable}/0?db=1&pasword={secret}",
        "redis+cluster://{unreachable}?pw={secret}&x={secret}",
    ],
)
def test_errors_never_reveal_url_secrets(cli: Cli, unsafe: Server, url: str) -> None:
    url = url.format(secret=QUOTED_SECRET, unsafe=f"127.0.0.1:{unsafe.port}", unreachable=f"127.0.0.1:{free_port()}")
    for arguments in (["task", "list"], [url]):
        result = cli.run(*arguments, "--url", url)
        output = result.err + result.out.decode()
        assert not any(secret in output for secret in SECRET_FRAGMENTS), output
        assert result.status in (2, 3), output
        assert "Traceback" not in output


def test_missing_database_is_a_configuration_error(cli: Cli, unsafe: Server) -> None:
    assert cli.run("task", "list", "--url", f"{unsafe.url}?db=99").error == "2 configuration"


def test_errors_keep_harmless_url_options(cli: Cli) -> None:
    result = cli.run("task", "list", "--url", "redis://h/0?password=s3cret&socket_timeout=soon")
    assert "redis://h/0?password=***&socket_timeout=soon" in result.err


def test_wrong_password_error_names_the_host(cli: Cli, unsafe: Server) -> None:
    result = cli.run("task", "list", "--url", f"redis://:wrong@127.0.0.1:{unsafe.port}/0")
    assert result.error == "3 unavailable"
    assert f"127.0.0.1:{unsafe.port}" in result.err
    assert "password" in result.err


@pytest.mark.costly
def test_command_that_finds_nothing_names_the_embedded_queue_unless_it_was_chosen(cli: Cli, tmp_path: Path) -> None:
    env = {"SHAMPOO_URL": None, "SHAMPOO_PROFILE": None, "XDG_DATA_HOME": str(tmp_path)}
    folder = tmp_path / "shampoo_queue"
    note = f"looked in the embedded queue at {folder}"
    missing = "00000000-0000-4000-8000-000000000000"
    commands = [
        *("failures", "status", "who", "doctor", "export jobs", "job list", "job list --all", "job retry --kind k"),
        *("lane list", "schedule list", "schedule remove nightly", "explain --claim default"),
        *("pause --kind mail", "pause --project shop", "pause --holder host"),
        *(
            "call job_claim",
            "call job_list",
            "call lane_list --meta",
            "call queue_status",
            "call job_claim --as nobody",
        ),
        *(f"{command} {missing}" for command in ("job show", "job cancel", "lane show", "explain", "history")),
    ]
    with Shampoo.connect(f"embedded://{folder}") as shampoo:
        assert cli.run("failures", env=env).err.count(note) == 1
        shampoo.client().grants()  # the profile now has events
        for command in commands:
            result = cli.run(*command.split(), env=env)
            assert result.err.count(note) == 1, (command, result.err)
        assert cli.run("failures", "--url", "embedded://", env=env).err == ""
        assert cli.run("failures", env=env | {"SHAMPOO_URL": "embedded://"}).err == ""
        shampoo.client().job_create(kind="k", payload="")
        for command in ("status", "job list", "job list --all", "export jobs", "call job_list", "call queue_status"):
            assert cli.run(*command.split(), env=env).err == "", command
        assert cli.run("pause", "--kind", "k", env=env).err == ""


JOB_FILTERS = "--status --kind --project --lane-id --owner --search"
PAUSE_TARGETS = "--kind --project --principal --holder"
FILTERS = {
    "job list": JOB_FILTERS,
    "job cancel -y": f"{JOB_FILTERS} --cause --error",
    "job retry -y": f"{JOB_FILTERS} --cause --error",
    "job run-now -y": "--kind --project --cause --error",
    "failures": "--status --kind --project",
    "lane list": "--project --state --quorum-id --assignee",
    "explain --claim w": "--kind",
    "pause": PAUSE_TARGETS,
    "resume": PAUSE_TARGETS,
    "settings": "--project",
    "call job_claim": "--kind",
    "call job_list": "--status --kind --project --lane-id --owner",
    "call lane_list": "--state --project --quorum-id",
    "pump --burst": "--kind",
}


@pytest.mark.parametrize("command", FILTERS)
def test_second_value_of_a_filter_is_a_usage_error(cli: Cli, command: str) -> None:
    for option in FILTERS[command].split():
        result = cli.run(*command.split(), option, "a", option, "b")
        assert (result.status, result.out) == (2, b"")
        assert f"{option} takes one value" in result.err


def test_same_filter_and_other_options_may_be_repeated(populated: Cli) -> None:
    listing = populated.done("job", "list", "--kind", "k", "--kind", "k", "--limit", "1", "--limit", "3")
    assert listing["count"] == 3
