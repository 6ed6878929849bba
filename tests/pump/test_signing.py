"""Signatures, verified with the Standard Webhooks library, and the secrets file."""

import base64
import json
import logging
import os
import time
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from standardwebhooks import Webhook, WebhookVerificationError

from shampoo_queue.contract.errors import ConfigurationError
from shampoo_queue.pump import signing
from shampoo_queue.pump.signing import MissingSecret, Signer

OLD = "whsec_" + base64.b64encode(b"old-" * 8).decode()
NEW = base64.b64encode(b"new-" * 8).decode().rstrip("=")
BODY = '{"ü":  12345678901234567890}\r'


def sign(signer: Signer, project: str = "p") -> dict[str, str]:
    return dict(signer.headers(project, "an-id", BODY.encode()))


def accepts(secret: str, headers: dict[str, str]) -> bool:
    try:
        Webhook(secret).verify(BODY, headers, json_parse=False)
    except WebhookVerificationError:
        return False
    return True


def test_delivery_is_signed_with_its_projects_secret_and_the_current_time() -> None:
    before = int(time.time())
    headers = sign(Signer({"p": OLD, "q": NEW}))
    assert headers["Webhook-Id"] == "an-id"
    assert before <= int(headers["Webhook-Timestamp"]) <= time.time()
    assert accepts(OLD, headers)
    assert not accepts(NEW, headers)


def test_during_a_rotation_both_secrets_sign() -> None:
    headers = sign(Signer({"p": [NEW, OLD]}))
    assert headers["Webhook-Signature"].count(" ") == 1
    assert accepts(OLD, headers) and accepts(NEW, headers)


def test_wildcard_matches_other_projects_and_null_disables_signing() -> None:
    signer = Signer({"*": OLD, "q": None, "": NEW})
    assert accepts(OLD, sign(signer, "p"))
    assert accepts(NEW, sign(signer, ""))
    assert "Webhook-Signature" not in sign(signer, "q")


def test_project_without_a_secret_raises() -> None:
    with pytest.raises(MissingSecret):
        sign(Signer({"q": OLD}))


def test_empty_mapping_does_not_disable_signing() -> None:
    signer = Signer({})
    assert not signer.disabled
    with pytest.raises(MissingSecret):
        sign(signer)


def test_unsigned_delivery_still_has_an_id_and_timestamp() -> None:
    signer = Signer.none()
    assert signer.disabled
    assert set(sign(signer)) == {"Webhook-Id", "Webhook-Timestamp"}


@pytest.mark.parametrize(
    "secret", ["", "whsec_", "not base64!", "whsec_a b", 5, True, {}, [], [OLD, NEW, OLD], [OLD, None], [[OLD]], "ä"]
)
def test_invalid_secret_is_rejected(secret: Any) -> None:
    with pytest.raises(ConfigurationError, match="project 'p'"):
        Signer({"p": secret})


def test_short_secret_logs_a_warning(caplog: pytest.LogCaptureFixture) -> None:
    Signer({"p": base64.b64encode(b"short").decode()})
    assert "shorter than 24 bytes" in caplog.text


def test_world_readable_file_logs_a_warning(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    path = tmp_path / "secrets.json"
    path.write_text(json.dumps({"p": [NEW, OLD]}))
    path.chmod(0o600)
    assert accepts(OLD, sign(Signer.read(str(path))))
    assert not caplog.records
    path.chmod(0o644)
    Signer.read(str(path))
    assert "chmod 600" in caplog.text


@pytest.mark.parametrize(
    "function, value",
    [("geteuid", os.geteuid() + 1), ("fstatvfs", SimpleNamespace(f_flag=os.ST_RDONLY))],
    ids=["another user's file", "read-only mount"],
)
def test_chmod_is_advised_only_where_it_works(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch, function: str, value: object
) -> None:
    path = tmp_path / "secrets.json"
    path.write_text(json.dumps({"p": NEW}))
    path.chmod(0o644)
    monkeypatch.setattr(os, function, lambda *_: value)
    assert accepts(NEW, sign(Signer.read(str(path))))
    assert not caplog.records


@pytest.mark.parametrize(
    "text",
    [
        "",
        "MARKER",
        "[]",
        '"MARKER"',
        '{"p": "MARKER!"}',
        '{"p": ["MARKER!"]}',
        "\udcff",
        f'{{"MARKER": "{OLD}", "MARKER": "{OLD}"}}',
        '{"MARKER": NaN}',
        pytest.param("[" * 200_000, id="nested"),
        pytest.param('{"MARKER":' * 200_000, id="nested objects"),
    ],
)
def test_invalid_file_is_rejected_without_leaking_its_content(tmp_path: Path, text: str) -> None:
    path = tmp_path / "secrets.json"
    path.write_text(text, errors="surrogateescape")
    with pytest.raises(ConfigurationError) as raised:
        Signer.read(str(path))
    assert "MARKER" not in str(raised.value) and OLD not in str(raised.value)
    assert raised.value.__cause__ is None


def test_missing_file_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(ConfigurationError, match="No such file"):
        Signer.read(str(tmp_path / "none"))


@pytest.fixture
def secrets_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A secrets file that is checked for changes on every use."""
    monkeypatch.setattr(signing, "RELOAD_SECONDS", 0)
    return write_private(tmp_path / "secrets.json", json.dumps({"p": OLD}))


def write_private(path: Path, text: str) -> Path:
    path.touch(0o600)
    path.write_text(text)
    return path


def warnings(caplog: pytest.LogCaptureFixture) -> list[str]:
    return [item.getMessage() for item in caplog.records if item.levelno >= logging.WARNING]


@pytest.mark.parametrize("replaced", [False, True])
def test_changed_file_is_reloaded(secrets_file: Path, caplog: pytest.LogCaptureFixture, replaced: bool) -> None:
    signer = Signer.read(str(secrets_file))
    assert accepts(OLD, sign(signer))
    text = json.dumps({"p": "whsec_" + NEW + "="})  # same size as the old content
    if replaced:
        write_private(secrets_file.with_suffix(".new"), text).replace(secrets_file)
    else:
        write_private(secrets_file, text)
    assert accepts(NEW, sign(signer)) and not accepts(OLD, sign(signer))
    write_private(secrets_file, "{}")
    with pytest.raises(MissingSecret):
        sign(signer)
    assert not warnings(caplog)


@pytest.mark.parametrize("text", ["", "MARKER", '{"p": "MARKER!"}', "[" * 200_000], ids=range(4))
def test_invalid_reload_keeps_the_previous_secrets_and_warns_once(
    secrets_file: Path, caplog: pytest.LogCaptureFixture, text: str
) -> None:
    signer = Signer.read(str(secrets_file))
    for change in (1, 2):
        write_private(secrets_file, text + " " * change)
        assert all(accepts(OLD, sign(signer)) for _ in range(3))
        assert len(warnings(caplog)) == change
    assert "keeping the previous secrets" in caplog.text and "MARKER" not in caplog.text
    write_private(secrets_file, json.dumps({"p": NEW}))
    assert accepts(NEW, sign(signer))


def test_each_disappearance_of_the_file_warns_once(secrets_file: Path, caplog: pytest.LogCaptureFixture) -> None:
    signer = Signer.read(str(secrets_file))
    backup = secrets_file.with_suffix(".aside")
    for change in (1, 2):
        secrets_file.rename(backup)
        assert all(accepts(OLD, sign(signer)) for _ in range(3))
        assert len(warnings(caplog)) == change
        backup.rename(secrets_file)
        assert accepts(OLD, sign(signer))
    secrets_file.unlink()
    os.mkfifo(secrets_file)  # opening it would wait for a writer for ever
    assert accepts(OLD, sign(signer))
    assert len(warnings(caplog)) == 3


def test_reload_is_retried_after_a_read_error(
    secrets_file: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def fails(*_: object) -> None:
        raise OSError(24, "Too many open files")

    signer = Signer.read(str(secrets_file))
    write_private(secrets_file, json.dumps({"p": NEW}))
    with monkeypatch.context() as patch:
        patch.setattr("builtins.open", fails)
        headers = [sign(signer) for _ in range(3)]
    assert all(accepts(OLD, item) for item in headers)
    assert len(warnings(caplog)) == 1
    assert accepts(NEW, sign(signer))


def test_file_checks_are_rate_limited(secrets_file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    signer = Signer.read(str(secrets_file))
    assert accepts(OLD, sign(signer))
    monkeypatch.setattr(signing, "RELOAD_SECONDS", 3600)
    write_private(secrets_file, json.dumps({"p": NEW}))
    assert accepts(OLD, sign(signer))
    monkeypatch.setattr(signing, "RELOAD_SECONDS", 0)
    assert accepts(NEW, sign(signer))


def test_secrets_from_a_pipe_are_read_once(caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(signing, "RELOAD_SECONDS", 0)
    reading, writing = os.pipe()
    try:
        os.write(writing, json.dumps({"p": OLD}).encode())
        os.close(writing)
        signer = Signer.read(f"/dev/fd/{reading}")
        assert accepts(OLD, sign(signer)) and accepts(OLD, sign(signer))
    finally:
        os.close(reading)
    assert not warnings(caplog)


def test_secret_used_as_a_project_name_is_not_leaked() -> None:
    with pytest.raises(ConfigurationError) as raised:
        Signer({OLD: "p!"})
    assert OLD not in str(raised.value)


def test_repr_and_logs_contain_no_secret(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.DEBUG)
    signer = Signer({"p": [OLD, NEW]})
    output = f"{signer!r} {signer} {vars(signer)!r} {sign(signer)!r} {caplog.text}"
    for secret in (OLD, NEW, "old-old-", "new-new-", OLD.removeprefix("whsec_")):
        assert secret not in output
