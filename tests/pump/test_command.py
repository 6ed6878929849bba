"""``shampoo pump``: options, environment variables, startup errors and signals."""

import base64
import json
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from standardwebhooks import Webhook

from shampoo_queue.pump.deliver import ALLOW_ADVICE
from tests.pump.helpers import Producer
from tests.pump.sink import Sink
from tests.support.cli import PROGRAM, Cli
from tests.support.http_server import RunningServer
from tests.support.queue import Queue
from tests.support.terminal import run_in_terminal

KEY = b"MARKER-SECRET-MARKER-SECRET!"
SECRET = "whsec_" + base64.b64encode(KEY).decode()
SENSITIVE = (KEY.decode(), SECRET, SECRET.removeprefix("whsec_"), KEY.hex(), "MARKER-PAYLOAD")


def secrets_file(folder: Path, content: str | None = None) -> str:
    path = folder / "secrets.json"
    path.write_text(json.dumps({"*": SECRET}) if content is None else content)
    path.chmod(0o600)
    return str(path)


def test_burst_sends_signed_deliveries_and_leaks_no_secret(
    queue: Queue, tmp_path: Path, sink: Sink, producer: Producer
) -> None:
    done = producer.create(sink.uri(), body="MARKER-PAYLOAD")
    failed = producer.create(sink.on("/no", 400), body="MARKER-PAYLOAD")
    blocked = producer.create("http://10.0.0.1/MARKER-PAYLOAD")
    arguments = ["pump", "--as", "w", "--allow-network", "127.0.0.0/8", "--burst", "--secrets"]
    result = Cli(queue).process(*arguments, secrets_file(tmp_path))
    assert (result.status, result.out) == (0, b"")
    for job_id, outcome in ((done, "completed"), (failed, "failed"), (blocked, "failed")):
        assert result.err.count(job_id) == (1 if outcome == "failed" else 0)
        assert producer.client.job(job_id).state == outcome
    for request in sink.requests:
        Webhook(SECRET).verify(request.body, request.headers, json_parse=False)
    output = result.err + repr(queue.shampoo.history(limit=1000)) + repr([item.raw_headers for item in sink.requests])
    assert not [text for text in SENSITIVE if text in output]


@pytest.mark.costly
def test_terminal_has_a_line_per_delivery_and_none_from_other_libraries(
    queue: Queue, tmp_path: Path, sink: Sink, producer: Producer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    source = f"import logging\ndef find(job):\n logging.getLogger('vault').info('MARKER')\n return {SECRET!r}"
    Path("vault.py").write_text(source)
    job_id = producer.create(sink.uri("/MARKER"))
    options = ["--as", "w", "--allow-network", "127.0.0.0/8", "--burst", "--secrets-from", "vault:find"]
    with run_in_terminal([*PROGRAM, "pump", *options], Cli(queue).environment()) as terminal:
        assert terminal.wait_for_exit() == 0
        assert terminal.read().count(f"INFO job ended id={job_id}") == 1
        assert "MARKER" not in terminal.read()


def test_delivers_and_retries_with_only_a_token(queue: Queue, tmp_path: Path, sink: Sink, producer: Producer) -> None:
    job_ids = [producer.create(uri) for uri in (sink.uri(), sink.on("/no", 400), sink.on("/later", 500))]
    options = ["--allow-network", "127.0.0.0/8", "--retry-schedule", "0,1h", "--secrets", secrets_file(tmp_path)]
    with RunningServer(queue.engine.url) as server:
        env = {"SHAMPOO_URL": server.url, "SHAMPOO_TOKEN": queue.shampoo.registry.issue_token("w").token}
        result = Cli(queue).run("pump", "--burst", *options, env=env)
    assert result.status == 0, result.err
    jobs = map(producer.client.job, job_ids)
    assert [(job.state, job.attempts) for job in jobs] == [("completed", 1), ("failed", 1), ("queued", 2)]
    assert len(sink.requests) == 4
    for request in sink.requests:
        Webhook(SECRET).verify(request.body, request.headers, json_parse=False)


def test_options_can_come_from_the_environment(queue: Queue, tmp_path: Path, sink: Sink, producer: Producer) -> None:
    job_id = producer.create(sink.uri())
    result = Cli(queue).run(
        "pump",
        "--burst",
        env={
            "SHAMPOO_PRINCIPAL": "w",
            "SHAMPOO_PUMP_ALLOW_NETWORKS": "10.0.0.0/8, 127.0.0.0/8,",
            "SHAMPOO_PUMP_SECRETS": secrets_file(tmp_path),
        },
    )
    assert result.status == 0
    assert producer.client.job(job_id).state == "completed"
    assert "webhook-signature" in sink.requests[0].headers


def test_retry_schedule_and_per_host_are_applied(queue: Queue, sink: Sink, producer: Producer) -> None:
    producer.create(sink.on("/", 500))
    options = ["--allow-network", "127.0.0.0/8", "--per-host", "7", "--retry-schedule", "0, 0s,1.5h"]
    assert Cli(queue).run("pump", "--as", "w", "--burst", *options).status == 0
    (job,) = queue.shampoo.ops.jobs().entries
    assert (job.status, job.attempts, job.group_limit) == ("retrying", 3, 7)


def test_defaults_block_loopback_and_warn_about_missing_secrets(
    queue: Queue, sink: Sink, producer: Producer, caplog: pytest.LogCaptureFixture
) -> None:
    job_id = producer.create(sink.uri())
    result = Cli(queue).run("pump", "--as", "w", "--burst")
    assert result.status == 0
    assert caplog.text.count("deliveries are unsigned") == 1
    assert producer.client.job(job_id).reason == f"blocked: the address is not public (loopback); {ALLOW_ADVICE}"
    assert not sink.connections


@pytest.mark.parametrize(
    "arguments, message",
    [
        (["--allow-network", "10.0.0.1/8"], "configuration: not a network in CIDR form: 10.0.0.1/8 has host bits set"),
        (["--secrets", "/nowhere"], "configuration: cannot read the secrets file: No such file or directory"),
        (["--secrets", "FILE"], "configuration: a secret of project 'p' is not base64, with or without the whsec_"),
        (["--secrets", "TWICE"], "configuration: invalid secrets file: duplicate key in a JSON object"),
        (["--ca-file", "/nowhere"], "configuration: cannot load PEM certificates from the CA file /nowhere"),
        (["--proxy", "socks5://me:MARKER-PAYLOAD@proxy:1080"], "configuration: the proxy must be http"),
        (["--proxy", "http://me:MARKER-PAYLOAD/@proxy"], "configuration: the proxy must be http"),
        (["--proxy", "proxy:3128"], "configuration: the proxy must be http[s]://host:port"),
        (["--timeout", "0"], "configuration: the timeout must be a positive"),
        (["--retry-schedule", "1,soon"], "Usage: shampoo pump"),
        (["--retry-schedule", "1," * 100], "configuration: invalid retry schedule: a job has up to 100 attempts"),
        (["--lease-seconds", "0"], "configuration: "),
        (["--concurrency", "0"], "Usage: "),
        (["--kind", ""], "configuration: handler for ''"),
    ],
)
def test_invalid_options_fail_at_startup(queue: Queue, tmp_path: Path, arguments: list[str], message: str) -> None:
    contents = {"FILE": f'{{"p": "{KEY.decode()}"}}', "TWICE": f'{{"p": "{SECRET}", "p": "{SECRET}"}}'}
    argv = [secrets_file(tmp_path, contents[item]) if item in contents else item for item in arguments]
    result = Cli(queue).run("pump", "--as", "w", *argv)
    assert result.status == 2
    assert result.err.startswith(message)
    assert not [text for text in SENSITIVE if text in result.err]


@pytest.mark.parametrize("path", ["/nowhere", __file__])
def test_unreadable_ca_file_error_names_the_variable(queue: Queue, path: str) -> None:
    result = Cli(queue).run("pump", "--as", "w", "--burst", env={"SSL_CERT_FILE": path})
    assert result.error == "2 configuration"
    assert "from SSL_CERT_FILE" in result.err


def test_project_without_a_secret_fails_without_sending(
    queue: Queue, tmp_path: Path, sink: Sink, producer: Producer
) -> None:
    job_id = producer.create(sink.uri())
    arguments = ["pump", "--as", "w", "--allow-network", "127.0.0.0/8", "--burst", "--secrets"]
    result = Cli(queue).run(*arguments, secrets_file(tmp_path, "{}"))
    assert result.status == 0
    assert "are unsigned" not in result.err
    assert producer.client.job(job_id).reason == "signing: no secret is configured for the project of this job"
    assert not sink.connections


def test_missing_extra_suggests_the_install_command(queue: Queue, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "aiohttp", None)
    result = Cli(queue).run("pump", "--as", "w")
    assert result.error == "2 configuration"
    assert "pip install 'shampoo_queue[pump]'" in result.err


def test_unknown_principal_is_rejected(queue: Queue) -> None:
    result = Cli(queue).run("pump", "--as", "nobody", "--burst")
    assert result.status == 1
    assert "unauthenticated" in result.err


@pytest.mark.integration
def test_sigterm_stops_an_idle_pump(queue: Queue, sink: Sink, producer: Producer) -> None:
    cli = Cli(queue)
    argv = [*PROGRAM, "pump", "--as", "w", "--allow-network", "127.0.0.1/32"]
    with subprocess.Popen(argv, env=cli.environment(), stderr=subprocess.PIPE) as process:
        try:
            assert producer.wait(producer.create(sink.uri())).state == "completed"
            process.send_signal(signal.SIGTERM)
            assert process.wait(60) == 0
        finally:
            process.kill()
