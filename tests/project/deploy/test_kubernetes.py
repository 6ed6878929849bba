"""The Kubernetes manifests match the published schemas and each other."""

import json
import shutil
from pathlib import Path
from typing import Any

import pytest
from jsonschema import Draft202012Validator  # type: ignore[import-untyped]

from tests.project.deploy.helpers import DEPLOY, VALIDATORS, parse_command, read_yaml, run, shutdown_seconds
from tests.support.programs import require

MANIFESTS = DEPLOY / "kubernetes"
FILES = {path.name for path in MANIFESTS.glob("*.yaml")} - {"kustomization.yaml", "secrets.yaml"}
OBJECTS = read_yaml(*(f"kubernetes/{name}" for name in sorted(FILES)))
(KUSTOMIZATION,) = read_yaml("kubernetes/kustomization.yaml")
SCALER, POD_MONITOR, WORKER_MONITOR = read_yaml("kubernetes/optional/keda.yaml", "kubernetes/optional/podmonitor.yaml")


def find_objects(*kinds: str) -> dict[str, Any]:
    return {item["metadata"]["name"]: item for item in OBJECTS if item["kind"] in kinds}


PODS = {name: item["spec"]["template"] for name, item in find_objects("Deployment", "StatefulSet").items()}


@pytest.mark.slow
@pytest.mark.parametrize("version", ["1.30.0", "1.37.0"])  # preStop.sleep needs 1.30
def test_kustomize_output_matches_the_api_schema(tmp_path: Path, version: str) -> None:
    shutil.copytree(MANIFESTS, tmp_path, dirs_exist_ok=True)
    shutil.copy(MANIFESTS / "secrets.example.yaml", tmp_path / "secrets.yaml")
    output = tmp_path / "output.yaml"
    run(require("kubectl"), "kustomize", tmp_path, "-o", output)
    validate = (VALIDATORS / "kubernetes-validate", "-k", version, "--strict", "--quiet", output)
    assert run(*validate) == ""

    output.write_text((MANIFESTS / "pump.yaml").read_text("utf-8").replace("replicas:", "replicaz:"))
    with pytest.raises(AssertionError, match="replicaz"):
        run(*validate)


def forbid_unknown_fields(schema: dict[str, Any]) -> dict[str, Any]:
    """Make a schema strict. The API server would silently drop a mistyped field."""
    is_model = "properties" in schema and schema.get("type") == "object"
    return schema | {"additionalProperties": False} if is_model else schema


@pytest.mark.slow
@pytest.mark.parametrize(("resource", "module"), [(SCALER, "keda.v1alpha1"), (POD_MONITOR, "prometheus_operator.v1")])
def test_custom_resource_matches_its_definition(resource: dict[str, Any], module: str) -> None:
    code = (
        f"import json; from cloudcoil.models.{module} import {resource['kind']} as model; "
        "print(json.dumps(model.model_json_schema(by_alias=True)))"
    )
    schema = json.loads(run(VALIDATORS / "python", "-Wignore", "-c", code), object_hook=forbid_unknown_fields)
    validator = Draft202012Validator(schema)
    validator.validate(resource)
    assert not validator.is_valid(resource | {"spec": resource["spec"] | {"unknown": 1}})


SCRAPED = {'shampoo_damaged_jobs{profile="default"}': 0}


def jobs(instance: str, status: str, count: int, kind: str = "count-primes") -> dict[str, int]:
    return {f'shampoo_jobs{{profile="default", kind="{kind}", status="{status}", instance="{instance}"}}': count}


@pytest.mark.integration
@pytest.mark.parametrize(
    ("series", "expected"),
    [
        (SCRAPED | jobs("a", "queued", 7) | jobs("b", "queued", 7) | jobs("b", "claimed", 2), [9]),
        (SCRAPED | jobs("a", "exhausted", 3) | jobs("a", "queued", 3, "other"), [0]),
        ({'shampoo_damaged_jobs{profile="other"}': 0}, []),
    ],
    ids=["backlog", "no-work", "not-scraped"],
)
def test_scaler_distinguishes_an_empty_queue_from_missing_data(
    series: dict[str, int], expected: list[int], tmp_path: Path
) -> None:
    trigger = SCALER["spec"]["triggers"][0]["metadata"]
    assert trigger["ignoreNullValues"] == "false"
    samples = [{"labels": "{}", "value": value} for value in expected]
    test = {
        "interval": "1m",
        "input_series": [{"series": name, "values": f"{value}x4"} for name, value in series.items()],
        "promql_expr_test": [{"expr": trigger["query"], "eval_time": "2m", "exp_samples": samples}],
    }
    (tmp_path / "test.yml").write_text(json.dumps({"tests": [test]}))
    run(require("promtool"), "test", "rules", tmp_path / "test.yml")


@pytest.mark.parametrize("name", PODS)
def test_pod_is_hardened(name: str) -> None:
    spec = PODS[name]["spec"]
    (container,) = spec["containers"]
    assert spec["automountServiceAccountToken"] is False
    assert spec["securityContext"]["runAsNonRoot"] and spec["securityContext"]["runAsUser"] > 0
    assert spec["securityContext"]["seccompProfile"] == {"type": "RuntimeDefault"}
    assert container["securityContext"] == {
        "allowPrivilegeEscalation": False,
        "readOnlyRootFilesystem": True,
        "capabilities": {"drop": ["ALL"]},
    }
    assert container["resources"]["limits"]["memory"] and container["resources"]["requests"]


@pytest.mark.parametrize(("name", "command"), [("serve", "serve"), ("worker", "work"), ("pump", "pump")])
def test_pod_command_parses_and_has_time_to_stop(name: str, command: str) -> None:
    spec = PODS[name]["spec"]
    (container,) = spec["containers"]
    delay = container["lifecycle"]["preStop"]["sleep"]["seconds"] if name == "serve" else 0
    assert parse_command(container["args"]) == command
    assert spec["terminationGracePeriodSeconds"] >= delay + shutdown_seconds(container["args"])
    assert name in find_objects("PodDisruptionBudget")


@pytest.mark.parametrize("name", ["serve", "worker", "pump"])
def test_only_the_readiness_probe_depends_on_redis(name: str) -> None:
    (container,) = PODS[name]["spec"]["containers"]
    paths = [container[f"{probe}Probe"]["httpGet"]["path"] for probe in ("startup", "liveness", "readiness")]
    assert paths == ["/livez", "/livez", "/readyz"]


def test_selectors_match_a_pod() -> None:
    for item in (*OBJECTS, POD_MONITOR, WORKER_MONITOR):
        spec = item.get("spec", {})
        selector = spec.get("selector") or spec.get("podSelector", {})
        labels = selector if item["kind"] == "Service" else selector.get("matchLabels", {})
        assert any(labels.items() <= pod["metadata"]["labels"].items() for pod in PODS.values()), item
        for expression in selector.get("matchExpressions", ()):
            assert set(expression["values"]) <= {pod["metadata"]["labels"][expression["key"]] for pod in PODS.values()}
    assert SCALER["spec"]["scaleTargetRef"]["name"] in PODS


@pytest.mark.parametrize("name", PODS)
def test_secret_and_config_references_resolve(name: str) -> None:
    secrets, spec = find_objects("Secret"), PODS[name]["spec"]
    for volume in spec["volumes"]:
        if secret := volume.get("secret"):
            assert {item["key"] for item in secret.get("items", ())} <= set(secrets[secret["secretName"]]["stringData"])
        if "configMap" in volume:
            assert volume["configMap"]["name"] in find_objects("ConfigMap")
    for variable in spec["containers"][0].get("env", ()):
        if "valueFrom" in variable:
            reference = variable["valueFrom"]["secretKeyRef"]
            assert reference["key"] in secrets[reference["name"]]["stringData"]


def test_redis_config_map_is_a_copy_of_single_conf() -> None:
    (config,) = find_objects("ConfigMap").values()
    assert config["data"]["redis.conf"] == (DEPLOY / "redis" / "single.conf").read_text("utf-8")


def test_everything_is_in_one_restricted_namespace() -> None:
    name = KUSTOMIZATION["namespace"]
    assert find_objects("Namespace")[name]["metadata"]["labels"]["pod-security.kubernetes.io/enforce"] == "restricted"
    assert SCALER["metadata"]["namespace"] == POD_MONITOR["metadata"]["namespace"] == name


def test_kustomization_lists_every_manifest() -> None:
    assert set(KUSTOMIZATION["resources"]) == {name.replace(".example", "") for name in FILES}
