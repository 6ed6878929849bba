"""The Kubernetes manifests: kustomize builds them, published schemas accept them, and they agree among themselves."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from shampoo_queue.server.middleware import RequestPolicy
from tests.project.deploy.programs import DEPLOY, check_line, documents, packaged, program, run, validate
from tests.project.deploy.test_monitoring import expressions
from tests.support.http_server import RunningServer
from tests.support.programs import require
from tests.support.queue import Queue

MANIFESTS = DEPLOY / "kubernetes"
OPTIONAL = MANIFESTS / "optional"
VERSIONS = (
    "1.30.0",
    "1.37.0",
)  # of Kubernetes: the first in which a pod may sleep before it stops, and the newest here
LONGEST = 15  # seconds beyond --grace that a stop may take

# The models are made from the definitions that KEDA and the Prometheus operator publish. The API server drops a field
# that a definition does not name; here it is an error.
_SCHEMA = """
import json, sys
from importlib import import_module
module, name = sys.argv[1:]
print(json.dumps(getattr(import_module(module), name).model_json_schema(by_alias=True)))
"""


@pytest.fixture(scope="module")
def built(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """What ``kubectl kustomize`` makes of the manifests, with the example's secrets."""
    folder = tmp_path_factory.mktemp("kubernetes")
    shutil.copytree(MANIFESTS, folder / "manifests")
    shutil.copy(MANIFESTS / "secrets.example.yaml", folder / "manifests" / "secrets.yaml")
    done = subprocess.run(
        [program("kubectl", "kubernetes-client"), "kustomize", folder / "manifests"],
        capture_output=True,
        check=False,
        timeout=60,
    )
    assert done.returncode == 0, done.stderr.decode()
    (folder / "built.yaml").write_bytes(done.stdout)
    return folder / "built.yaml"


@pytest.fixture(scope="module")
def objects(built: Path) -> list[dict[str, Any]]:
    """Every object that would be applied."""
    return documents(built)


def pods(objects: list[dict[str, Any]]) -> Iterator[tuple[str, dict[str, Any]]]:
    """Give the name and the template of everything that runs."""
    for one in objects:
        if one["kind"] in ("Deployment", "StatefulSet"):
            yield one["metadata"]["name"], one["spec"]["template"]


def strictly(version: str, path: Path) -> tuple[int, str]:
    return run(packaged("kubernetes-validate"), "-k", version, "--strict", "--quiet", path)


@pytest.mark.parametrize("version", VERSIONS)
def test_kubernetes_knows_every_field(built: Path, version: str) -> None:
    assert strictly(version, built) == (0, "")


@pytest.mark.parametrize(
    ("old", "new"),
    [("terminationGracePeriodSeconds: 45", "terminationGraceSeconds: 45"), ("minAvailable: 1", "minAvailable: true")],
)
def test_a_fault_in_a_manifest_is_found(tmp_path: Path, old: str, new: str) -> None:
    text = (MANIFESTS / "serve.yaml").read_text("utf-8")
    assert old in text
    (tmp_path / "serve.yaml").write_text(text.replace(old, new), "utf-8")
    assert strictly(VERSIONS[-1], tmp_path / "serve.yaml")[0] == 1


def closed(schema: Any) -> Any:
    """Forbid in every object of a schema what it does not name."""
    if isinstance(schema, list):
        return [closed(part) for part in schema]
    if not isinstance(schema, dict):
        return schema
    made = {name: closed(part) for name, part in schema.items()}
    return made | {"additionalProperties": False} if "properties" in made and made.get("type") == "object" else made


def published(module: str, name: str) -> dict[str, Any]:
    """Give the schema of a custom resource, as its makers published it."""
    python = Path(packaged("kubernetes-validate")).with_name("python")
    done = subprocess.run([python, "-c", _SCHEMA, module, name], capture_output=True, check=True, timeout=60)
    found: dict[str, Any] = closed(json.loads(done.stdout))
    return found


@pytest.mark.parametrize(
    ("file", "module", "name"),
    [
        ("keda.yaml", "cloudcoil.models.keda.v1alpha1", "ScaledObject"),
        ("podmonitor.yaml", "cloudcoil.models.prometheus_operator.v1", "PodMonitor"),
    ],
)
def test_a_custom_resource_is_what_its_makers_published(file: str, module: str, name: str) -> None:
    schema, (document,) = published(module, name), documents(OPTIONAL / file)
    assert validate(schema, document) == []
    spec = document["spec"]
    assert validate(schema, document | {"spec": spec | {"surprise": 1}}) != []
    assert validate(schema, document | {"spec": {key: spec[key] for key in list(spec)[1:]}}) != []


def test_the_scaler_asks_for_a_metric_that_a_rule_uses_too() -> None:
    (scaler,) = documents(OPTIONAL / "keda.yaml")
    query = scaler["spec"]["triggers"][0]["metadata"]["query"]
    known = {name for text in expressions() for name in re.findall(r"\bshampoo_\w+", text)}
    assert set(re.findall(r"\bshampoo_\w+", query)) == {"shampoo_jobs", "shampoo_damaged_jobs"} <= known
    assert scaler["spec"]["scaleTargetRef"]["name"] == "worker"


READ = {"series": 'shampoo_damaged_jobs{profile="default", instance="a"}', "values": "0x4"}
ELSEWHERE = {"series": 'shampoo_damaged_jobs{profile="another", instance="a"}', "values": "0x4"}


def jobs(instance: str, status: str, many: int, kind: str = "count-primes") -> dict[str, str]:
    labels = f'profile="default", kind="{kind}", status="{status}", instance="{instance}"'
    return {"series": f"shampoo_jobs{{{labels}}}", "values": f"{many}x4"}


@pytest.mark.parametrize(
    ("scraped", "told"),
    [
        ([READ, jobs("a", "queued", 7), jobs("b", "queued", 7), jobs("b", "claimed", 2)], [9]),
        ([READ, jobs("a", "exhausted", 3), jobs("a", "queued", 3, "another")], [0]),
        ([READ], [0]),
        ([ELSEWHERE], []),
        ([], []),
    ],
    ids=["jobs", "none of its kind", "empty", "another profile", "no scrape"],
)
def test_the_scaler_tells_an_empty_queue_from_one_that_nobody_could_read(
    scraped: list[dict[str, str]], told: list[int], tmp_path: Path
) -> None:
    (scaler,) = documents(OPTIONAL / "keda.yaml")
    trigger = scaler["spec"]["triggers"][0]["metadata"]
    assert trigger["ignoreNullValues"] == "false"
    expected = [{"labels": "{}", "value": value} for value in told]
    asked = {"expr": trigger["query"], "eval_time": "2m", "exp_samples": expected}
    test = {"interval": "1m", "input_series": scraped, "promql_expr_test": [asked]}
    (tmp_path / "test.yml").write_text(json.dumps({"tests": [test]}), "utf-8")
    assert run(require("promtool"), "test", "rules", "test.yml", folder=tmp_path)[0] == 0


@pytest.mark.parametrize("engine", ["redis7"], indirect=True)
def test_a_pod_is_scraped_under_whatever_name_and_serves_only_under_its_own(queue: Queue) -> None:
    """Without a token nothing is given away, so a page of another site that leads its name here learns nothing."""
    queue.principal("w", "p")
    tool, scrape = (queue.shampoo.registry.issue_token("w", scope=scope).token for scope in ("tools", "metrics"))
    host = {"Host": "serve.shampoo.svc:8080"}
    with RunningServer(queue.engine.url) as door:
        assert door.request("GET", "/metrics", headers=host, token=scrape).status == 200
        assert door.request("GET", "/metrics", headers=host).error == (401, "unauthenticated")
        assert door.request("GET", "/metrics", headers=host, token=tool).error == (403, "denied")
        assert door.request("POST", "/v1/tools/job_claim", b"{}", host, tool).error == (400, "bad_request")
    with RunningServer(queue.engine.url, RequestPolicy(open_metrics=True)) as door:
        assert door.request("GET", "/metrics", headers=host).error == (400, "bad_request")
        assert door.request("GET", "/metrics").status == 200


def test_whoever_runs_may_do_little(objects: list[dict[str, Any]]) -> None:
    assert sorted(name for name, _ in pods(objects)) == ["pump", "redis", "serve", "worker"]
    for name, template in pods(objects):
        spec = template["spec"]
        assert spec["automountServiceAccountToken"] is False, name
        assert spec["securityContext"]["runAsNonRoot"] and spec["securityContext"]["runAsUser"] > 0, name
        assert spec["securityContext"]["seccompProfile"] == {"type": "RuntimeDefault"}, name
        for container in spec["containers"]:
            assert container["securityContext"] == {
                "allowPrivilegeEscalation": False,
                "readOnlyRootFilesystem": True,
                "capabilities": {"drop": ["ALL"]},
            }, name
            assert container["resources"]["limits"]["memory"] and container["resources"]["requests"], name


def test_what_the_pods_run_is_understood_and_given_time_to_stop(objects: list[dict[str, Any]]) -> None:
    ran = {}
    for name, template in pods(objects):
        (container,) = template["spec"]["containers"]
        if name == "redis":
            continue
        ran[name] = check_line(container["args"])
        grace = int(container["args"][container["args"].index("--grace") + 1])
        before = container.get("lifecycle", {}).get("preStop", {}).get("sleep", {}).get("seconds", 0)
        assert template["spec"]["terminationGracePeriodSeconds"] >= grace + before + LONGEST, name
    assert ran == {"serve": "serve", "worker": "work", "pump": "pump"}


def test_the_doors_are_probed_and_may_drain(objects: list[dict[str, Any]]) -> None:
    (container,) = dict(pods(objects))["serve"]["spec"]["containers"]
    assert container["livenessProbe"]["httpGet"]["path"] == container["startupProbe"]["httpGet"]["path"] == "/livez"
    assert container["readinessProbe"]["httpGet"]["path"] == "/readyz"
    assert container["lifecycle"]["preStop"]["sleep"]["seconds"] > 0


def test_every_selector_selects_something(objects: list[dict[str, Any]]) -> None:
    labels = [template["metadata"]["labels"] for _, template in pods(objects)]

    def selects(wanted: dict[str, str]) -> bool:
        return any(wanted.items() <= one.items() for one in labels)

    for one in objects:
        spec = one.get("spec", {})
        if one["kind"] == "Service":
            assert selects(spec["selector"]), one
        if one["kind"] == "PodDisruptionBudget":
            assert selects(spec["selector"]["matchLabels"]), one
        if one["kind"] == "NetworkPolicy":
            assert selects(spec["podSelector"].get("matchLabels", {})), one
    (monitor,) = documents(OPTIONAL / "podmonitor.yaml")
    assert selects(monitor["spec"]["selector"]["matchLabels"])
    assert {one["metadata"]["name"] for one in objects if one["kind"] == "PodDisruptionBudget"} == {
        "serve",
        "worker",
        "pump",
    }


def test_every_secret_and_file_that_a_pod_asks_for_is_given(objects: list[dict[str, Any]]) -> None:
    given = {
        (one["kind"], one["metadata"]["name"]): set(one.get("stringData", one.get("data", {})))
        for one in objects
        if one["kind"] in ("Secret", "ConfigMap")
    }
    for name, template in pods(objects):
        spec = template["spec"]
        for volume in spec["volumes"]:
            if "secret" in volume:
                items = {item["key"] for item in volume["secret"].get("items", ())}
                assert items <= given["Secret", volume["secret"]["secretName"]], name
            if "configMap" in volume:
                assert ("ConfigMap", volume["configMap"]["name"]) in given, name
        for variable in spec["containers"][0].get("env", ()):
            if "valueFrom" in variable:
                asked = variable["valueFrom"]["secretKeyRef"]
                assert asked["key"] in given["Secret", asked["name"]], name


def test_redis_has_the_configuration_of_one_server(objects: list[dict[str, Any]]) -> None:
    (config,) = (one for one in objects if one["kind"] == "ConfigMap")
    assert config["data"]["redis.conf"] == (DEPLOY / "redis" / "single.conf").read_text("utf-8")


def test_everything_is_in_one_namespace_that_forbids_more(objects: list[dict[str, Any]]) -> None:
    (namespace,) = (one for one in objects if one["kind"] == "Namespace")
    assert namespace["metadata"]["labels"]["pod-security.kubernetes.io/enforce"] == "restricted"
    assert {one["metadata"]["namespace"] for one in objects if one is not namespace} == {"shampoo"}
    names = {document["metadata"]["namespace"] for path in OPTIONAL.glob("*.yaml") for document in documents(path)}
    assert names == {"shampoo"}


def test_the_manifests_of_the_folder_are_all_named() -> None:
    (found,) = documents(MANIFESTS / "kustomization.yaml")
    there = {path.name for path in MANIFESTS.glob("*.yaml")} - {"kustomization.yaml", "secrets.example.yaml"}
    assert set(found["resources"]) - {"secrets.yaml"} == there
