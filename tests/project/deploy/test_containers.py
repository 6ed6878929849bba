"""The Containerfile and the Compose file."""

import json
import re
import tomllib
from pathlib import Path

import pytest
from redis import Redis
from redis.backoff import NoBackoff
from redis.exceptions import AuthenticationError
from redis.retry import Retry

from tests.project.deploy.helpers import (
    DEPLOY,
    ROOT,
    VALIDATORS,
    parse_command,
    read_yaml,
    run,
    shutdown_seconds,
    spawn,
)
from tests.support.deployment import read_directives
from tests.support.servers import HOST, free_port, valkey, wait_until

(COMPOSE,) = read_yaml("compose.yaml")
SERVICES = COMPOSE["services"]


def find_instructions(name: str) -> list[str]:
    text = (DEPLOY / "Containerfile").read_text("utf-8").replace("\\\n", " ")
    return re.findall(rf"^{name} +(.+)$", text, re.MULTILINE)


@pytest.mark.slow
def test_containerfile_passes_hadolint() -> None:
    assert run(VALIDATORS / "hadolint", "--failure-threshold", "style", "Containerfile") == ""


def test_build_context_has_exactly_the_files_the_image_needs() -> None:
    ignored = read_directives(ROOT / ".dockerignore")
    copied = {path for line in find_instructions("COPY") if "--from" not in line for path in line.split()[:-1]}
    project = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]
    assert ignored[0] == "*"
    assert copied == {line[1:] for line in ignored if line.startswith("!")}
    assert copied >= {"pyproject.toml", project["readme"], "LICENSE", "lua", "shampoo_queue"}
    assert all((ROOT / path).exists() for path in copied)


def test_documented_extras_exist() -> None:
    extras = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]["optional-dependencies"]
    for name in ("Containerfile", "README.md"):
        (requested,) = set(re.findall(r"\.\[([a-z,]+)\]", (DEPLOY / name).read_text("utf-8")))
        assert set(requested.split(",")) <= set(extras)


def test_image_runs_the_server_as_a_numeric_user() -> None:
    assert find_instructions("USER") == ["10001:10001"]
    assert find_instructions("ENTRYPOINT") == ['["shampoo"]']
    assert parse_command(json.loads(find_instructions("CMD")[-1])) == "serve"


@pytest.mark.slow
def test_compose_file_matches_the_specification() -> None:
    run(VALIDATORS / "check-jsonschema", "--builtin-schema", "vendor.compose-spec", "compose.yaml")


@pytest.mark.parametrize("name", SERVICES)
def test_service_is_hardened(name: str) -> None:
    service = SERVICES[name]
    assert service["read_only"] is True
    assert service["cap_drop"] == ["ALL"]
    assert service["security_opt"] == ["no-new-privileges:true"]
    assert service["restart"] == "unless-stopped"
    assert service["deploy"]["resources"]["limits"]["memory"]
    assert all(port.startswith("127.0.0.1:") for port in service.get("ports", ()))


def test_service_references_resolve() -> None:
    for name, service in SERVICES.items():
        assert set(service["networks"]) <= set(COMPOSE["networks"]), name
        assert set(service.get("depends_on", ())) <= set(SERVICES), name
        for mount in service.get("volumes", ()):
            source = mount.split(":")[0]
            assert (DEPLOY / source).exists() if source.startswith(".") else source in COMPOSE["volumes"], mount
    assert {secret for service in SERVICES.values() for secret in service.get("secrets", ())} == set(COMPOSE["secrets"])
    assert all(secret["file"].startswith("./compose/secrets/") for secret in COMPOSE["secrets"].values())


def test_service_commands_parse_and_have_time_to_stop() -> None:
    services = [service for service in SERVICES.values() if service["image"] == "shampoo_queue"]
    assert [parse_command(service["command"]) for service in services] == ["serve", "serve", "work", "pump"]
    for service in services:
        assert int(service["stop_grace_period"].removesuffix("s")) >= shutdown_seconds(service["command"])


def test_prometheus_scrapes_every_server() -> None:
    (config,) = read_yaml("compose/prometheus.yml")
    targets = config["scrape_configs"][0]["static_configs"][0]["targets"]
    assert targets == [f"{name}:8080" for name in SERVICES if name.startswith("serve")]


def test_grafana_provisioning_matches_the_services() -> None:
    (sources,) = read_yaml("grafana/provisioning/datasources/prometheus.yml")
    (dashboards,) = read_yaml("grafana/provisioning/dashboards/shampoo.yml")
    assert sources["datasources"][0]["url"] in {f"http://{name}:9090" for name in SERVICES}
    directory = dashboards["providers"][0]["options"]["path"]
    assert f"./grafana/shampoo.json:{directory}/shampoo.json:ro" in SERVICES["grafana"]["volumes"]


@pytest.mark.costly
def test_valkey_command_enables_the_password_and_aof(tmp_path: Path) -> None:
    (tmp_path / "password.conf").write_text("requirepass s3cret\n")
    local: dict[str, str | Path] = {
        "valkey-server": valkey(),
        "/etc/valkey.conf": DEPLOY / "redis" / "single.conf",
        "/run/secrets/valkey_password": tmp_path / "password.conf",
        "/data": tmp_path,
        "*": HOST,
        "-::*": "-::1",
    }
    command: list[str] = SERVICES["valkey"]["command"]
    assert set(local) < set(command)
    port = free_port()
    with (
        spawn(*(local.get(word, word) for word in command), "--port", str(port)),
        Redis(HOST, port, password="s3cret", retry=Retry(NoBackoff(), 0)) as client,
        Redis(HOST, port, retry=Retry(NoBackoff(), 0)) as anonymous,
    ):
        wait_until(lambda: bool(client.ping()), "the server starts")
        assert client.info("persistence")["aof_enabled"] == 1
        with pytest.raises(AuthenticationError):
            anonymous.ping()
