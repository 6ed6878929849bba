"""The image, the compose file and what it mounts: linted, held against the published schema, run where possible."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest
from redis import Redis
from redis.exceptions import RedisError

from tests.project.deploy.programs import DEPLOY, TOP, check_line, documents, packaged, run
from tests.support.programs import require
from tests.support.queue import Queue
from tests.support.servers import HOST, free_port, valkey, wait_until

COMPOSE = DEPLOY / "compose.yaml"
CONTAINERFILE = DEPLOY / "Containerfile"
LONGEST = 15  # seconds beyond --grace that a stop may take

redis7 = pytest.mark.parametrize("engine", ["redis7"], indirect=True)


@pytest.fixture(scope="module")
def compose() -> dict[str, Any]:
    """The compose file as it reads."""
    found: dict[str, Any] = documents(COMPOSE)[0]
    return found


def instructions(name: str) -> list[str]:
    """Give the words after each instruction of this name, continued lines joined."""
    text = CONTAINERFILE.read_text("utf-8").replace("\\\n", " ")
    return re.findall(rf"^{name} +(.+)$", text, re.MULTILINE)


# The image -----------------------------------------------------------------------------------------------------


def test_hadolint_finds_nothing_in_the_containerfile() -> None:
    assert run(packaged("hadolint"), "--failure-threshold", "style", CONTAINERFILE) == (0, "")


@pytest.mark.parametrize(
    ("old", "new"),
    [('CMD ["serve", "--host", "0.0.0.0", "--behind-proxy"]', "CMD serve"), ("WORKDIR /app", "WORKDIR app")],
)
def test_hadolint_finds_a_fault(tmp_path: Path, old: str, new: str) -> None:
    text = CONTAINERFILE.read_text("utf-8")
    assert old in text
    (tmp_path / "Containerfile").write_text(text.replace(old, new), "utf-8")
    assert run(packaged("hadolint"), tmp_path / "Containerfile")[0] == 1


def test_the_image_is_built_from_just_what_the_ignore_file_lets_through() -> None:
    lines = (TOP / ".dockerignore").read_text("utf-8").splitlines()
    assert next(line for line in lines if not line.startswith("#")) == "*"
    copied = {word for line in instructions("COPY") if "--from" not in line for word in line.split()[:-1]}
    assert copied == {line[1:] for line in lines if line.startswith("!")}
    assert all((TOP / word).exists() for word in copied)


def test_what_is_copied_is_enough_for_a_wheel() -> None:
    copied = {word for line in instructions("COPY") if "--from" not in line for word in line.split()[:-1]}
    project = (TOP / "pyproject.toml").read_text("utf-8")
    asked = set(re.findall(r'^readme = "(.+)"', project, re.MULTILINE)) | {"lua", "LICENSE", "shampoo_queue"}
    assert asked < copied


def test_the_image_runs_as_a_numeric_user_without_a_shell() -> None:
    assert instructions("USER") == ["10001:10001"]
    for name in ("ENTRYPOINT", "CMD"):
        assert all(line.startswith("[") for line in instructions(name))
    assert "SIGTERM" in instructions("STOPSIGNAL")
    check_line(re.findall(r'"([^"]+)"', instructions("CMD")[-1]))


@redis7
def test_the_program_of_the_image_takes_the_url_from_a_file(queue: Queue, tmp_path: Path) -> None:
    queue.principal("somebody", "p")
    (tmp_path / "url").write_text(queue.engine.url + "\n")
    assert instructions("ENTRYPOINT") == ['["shampoo"]']
    line = (sys.executable, "-m", "shampoo_queue.cli", "principal", "list", "--profile", queue.profile)
    code, said = run(*line, env={"SHAMPOO_URL_FILE": str(tmp_path / "url"), **_environment()})
    assert code == 0 and "somebody" in said
    code, said = run(*line, env={"SHAMPOO_URL_FILE": str(tmp_path / "none"), **_environment()})
    assert code == 2
    assert said == "configuration: SHAMPOO_URL_FILE names a file that cannot be read: No such file or directory\n"


def _environment() -> dict[str, str]:
    return {name: os.environ[name] for name in ("PATH", "HOME", "PYTHONPATH") if name in os.environ}


# Compose -------------------------------------------------------------------------------------------------------


def schema_says(path: Path) -> tuple[int, str]:
    return run(packaged("check-jsonschema"), "--builtin-schema", "vendor.compose-spec", path)


def test_the_compose_file_is_what_the_compose_specification_says() -> None:
    code, said = schema_says(COMPOSE)
    assert code == 0, said


@pytest.mark.parametrize(("old", "new"), [("read_only: true", "readonly: true"), ("depends_on:", "depend_on:")])
def test_the_schema_finds_a_fault(tmp_path: Path, old: str, new: str) -> None:
    (tmp_path / "compose.yaml").write_text(COMPOSE.read_text("utf-8").replace(old, new), "utf-8")
    assert schema_says(tmp_path / "compose.yaml")[0] == 1


def test_every_service_is_restricted_and_bounded(compose: dict[str, Any]) -> None:
    for name, service in compose["services"].items():
        assert service["read_only"] is True and service["cap_drop"] == ["ALL"], name
        assert service["security_opt"] == ["no-new-privileges:true"] and service["restart"] == "unless-stopped", name
        assert service["deploy"]["resources"]["limits"]["memory"] and service["healthcheck"], name
        assert all(port.startswith("127.0.0.1:") for port in service.get("ports", ())), name


def test_what_services_refer_to_is_there(compose: dict[str, Any]) -> None:
    for name, service in compose["services"].items():
        assert set(service.get("secrets", ())) <= set(compose["secrets"]), name
        assert set(service["networks"]) <= set(compose["networks"]), name
        assert set(service.get("depends_on", ())) <= set(compose["services"]), name
        for mount in service.get("volumes", ()):
            source = mount.split(":")[0]
            assert (DEPLOY / source).exists() if source.startswith(".") else source in compose["volumes"], mount
    used = {secret for service in compose["services"].values() for secret in service.get("secrets", ())}
    assert used == set(compose["secrets"])
    for secret in compose["secrets"].values():
        assert secret["file"].startswith("./compose/secrets/")


def test_what_the_services_run_is_understood_and_given_time_to_stop(compose: dict[str, Any]) -> None:
    ours = [service for service in compose["services"].values() if service["image"] == "shampoo_queue"]
    assert [check_line(service["command"]) for service in ours] == ["serve", "serve", "work", "pump"]
    for service in ours:
        grace = int(service["command"][service["command"].index("--grace") + 1])
        assert int(service["stop_grace_period"].removesuffix("s")) >= grace + LONGEST


def test_the_servers_answer_to_the_names_under_which_they_are_scraped(compose: dict[str, Any]) -> None:
    (prometheus,) = documents(DEPLOY / "compose" / "prometheus.yml")
    targets = prometheus["scrape_configs"][0]["static_configs"][0]["targets"]
    for target in targets:
        command = compose["services"][target.removesuffix(":8080")]["command"]
        assert ("--allow-host", target.removesuffix(":8080")) in set(pairwise(command))


def test_promtool_accepts_the_configuration_of_prometheus(tmp_path: Path) -> None:
    shutil.copy(DEPLOY / "prometheus" / "shampoo.rules.yml", tmp_path)
    (tmp_path / "token").write_text("shp_x")
    text = (DEPLOY / "compose" / "prometheus.yml").read_text("utf-8")
    (tmp_path / "prometheus.yml").write_text(text.replace("/run/secrets/metrics_token", str(tmp_path / "token")))
    code, said = run(require("promtool"), "check", "config", tmp_path / "prometheus.yml")
    assert code == 0, said


def test_grafana_finds_the_board_and_its_source(compose: dict[str, Any]) -> None:
    provisioned = DEPLOY / "grafana" / "provisioning"
    (sources,), (boards,) = (
        documents(provisioned / name) for name in ("datasources/prometheus.yml", "dashboards/shampoo.yml")
    )
    assert sources["datasources"][0]["url"] == "http://prometheus:9090" and "prometheus" in compose["services"]
    folder = boards["providers"][0]["options"]["path"]
    assert f"./grafana/shampoo.json:{folder}/shampoo.json:ro" in compose["services"]["grafana"]["volumes"]


def test_valkey_starts_as_compose_starts_it_and_asks_for_the_password(compose: dict[str, Any], tmp_path: Path) -> None:
    (tmp_path / "password.conf").write_text("requirepass s3cret\n")
    port = str(free_port())
    own = {"/etc/valkey.conf": str(DEPLOY / "redis" / "single.conf"), "/data": str(tmp_path), "*": HOST, "-::*": "-::1"}
    own |= {"/run/secrets/valkey_password": str(tmp_path / "password.conf"), "valkey-server": valkey()}
    words = [own.get(word, word) for word in compose["services"]["valkey"]["command"]]
    assert set(own) < set(compose["services"]["valkey"]["command"])
    with (tmp_path / "log").open("wb") as log:
        process = subprocess.Popen([*words, "--port", port], stdout=log, stderr=log)
        try:
            with Redis(HOST, int(port)) as stranger, Redis(HOST, int(port), password="s3cret") as friend:
                wait_until(lambda: bool(friend.ping()), "an answer of the server")
                with pytest.raises(RedisError, match=r"authenticated|uthentication required"):
                    stranger.ping()
                assert friend.info("persistence")["aof_enabled"] == 1
        finally:
            process.terminate()
            process.wait(timeout=60)
