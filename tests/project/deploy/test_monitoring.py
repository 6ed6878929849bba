"""The Prometheus configuration, alerts and Grafana dashboard."""

import inspect
import json
import re
import shutil
import urllib.request
from pathlib import Path

import pytest
import yaml  # type: ignore[import-untyped]

from shampoo_queue.operations.calls.remote import OPERATIONS
from tests.project.deploy.helpers import DEPLOY, read_yaml, run, spawn
from tests.project.docs.pages import find_blocks
from tests.server.helpers import issue_token, scrape
from tests.support.http_server import RunningServer
from tests.support.programs import require
from tests.support.queue import Clock, Queue
from tests.support.sample_jobs import create_sample_jobs
from tests.support.servers import HOST, free_port, wait_until

ALERTS = read_yaml("prometheus/shampoo.rules.yml")[0]["groups"][0]["rules"]
DASHBOARD = json.loads((DEPLOY / "grafana" / "shampoo.json").read_text("utf-8"))
TARGETS = [target for panel in DASHBOARD["panels"] for target in panel["targets"]]


def test_queries_match_the_exported_metrics(queue: Queue, clock: Clock) -> None:
    create_sample_jobs(queue, clock)
    queue.create(queue.principal("producer", "a", conductor=True), kind="unserved", project="a")
    clock.advance(600)
    with RunningServer(queue.engine.url) as server:
        server.call("job_claim", {"kind": "none"}, issue_token(queue, "caller"))
        metrics = scrape(server, queue).decode()
    labels = {"up": {"job", "instance"}}
    for name, sample in re.findall(r"^(\w+)(.*)", metrics, re.MULTILINE):
        labels.setdefault(name, {"job", "instance"}).update(re.findall(r'(\w+)="', sample))

    queries = [
        *(f"{alert['expr']} {alert['annotations']}" for alert in ALERTS),
        *(f"{target['expr']} {target['legendFormat']}" for target in TARGETS),
        *(variable["query"]["query"] for variable in DASHBOARD["templating"]["list"][1:]),
        read_yaml("kubernetes/optional/keda.yaml")[0]["spec"]["triggers"][0]["metadata"]["query"],
    ]
    unused = {name for name in labels if name.startswith("shampoo_") and not name.endswith("_created")}
    for query in queries:
        names = set(re.findall(r"\b(?:shampoo|process)_\w+|^up\b", query))
        assert names and names <= labels.keys(), query
        references = re.findall(r'(\w+)(?:=~|!~|!=|=)"|by \(([^)]*)\)|(?:\{\{|\$labels\.)(\w+)', query)
        used = {label for groups in references for label in "".join(groups).split(", ")}
        assert used <= {label for name in names for label in labels[name]}, query
        for statuses in re.findall(r'status=~?"([^"]+)"', query):
            assert all(f'status="{status}"' in metrics for status in statuses.split("|")), query
        unused -= names
    assert unused <= {"shampoo_counts_partial"}


def test_latency_queries_exclude_every_call_that_can_wait() -> None:
    """An idle remote worker makes little else, so they would raise `ShampooCallsSlow` on a healthy queue."""
    can_wait = set()
    for operation in OPERATIONS.values():
        if "timeout" in inspect.signature(operation.function).parameters:
            can_wait |= {operation.name, operation.tool}
    queries = [each["expr"] for each in (*ALERTS, *TARGETS) if "shampoo_tool_seconds_bucket" in each["expr"]]
    assert queries
    for query in queries:
        (excluded,) = re.findall(r'tool![~=]"([^"]+)"', query)
        assert set(excluded.split("|")) == can_wait, query


def test_token_scrapes_work_with_any_host_header(queue: Queue) -> None:
    """Prometheus scrapes pods by address. Open metrics still check the host, to prevent DNS rebinding."""
    token, headers = issue_token(queue, "prometheus", scope="metrics"), {"Host": "serve.shampoo.svc:8080"}
    with RunningServer(queue.engine.url) as server:
        assert server.request("GET", "/metrics", headers=headers, token=token).status == 200
        assert server.request("GET", "/metrics", headers=headers).status == 401
    with RunningServer(queue.engine.url, open_metrics=True) as server:
        assert server.request("GET", "/metrics", headers=headers).status == 400


def test_dashboard_panels_are_unique_and_do_not_overlap() -> None:
    assert len({panel["id"] for panel in DASHBOARD["panels"]}) == len(DASHBOARD["panels"])
    occupied: set[tuple[int, int]] = set()
    for panel in DASHBOARD["panels"]:
        box = panel["gridPos"]
        cells = {(box["x"] + x, box["y"] + y) for x in range(box["w"]) for y in range(box["h"])}
        assert not cells & occupied and box["x"] + box["w"] <= 24, panel["title"]
        assert panel["datasource"]["uid"] == "${datasource}", panel["title"]
        occupied |= cells


@pytest.mark.integration
def test_dashboard_queries_are_valid_promql(tmp_path: Path) -> None:
    rules = [
        {"record": f"query:{index}", "expr": target["expr"].replace("$__rate_interval", "1m")}
        for index, target in enumerate(TARGETS)
    ]
    (tmp_path / "rules.yml").write_text(json.dumps({"groups": [{"name": "dashboard", "rules": rules}]}))
    run(require("promtool"), "check", "rules", tmp_path / "rules.yml")


@pytest.mark.integration
def test_every_alert_has_passing_firing_and_silent_cases() -> None:
    run(require("promtool"), "test", "rules", "shampoo.rules.test.yml", cwd=DEPLOY / "prometheus")
    (suite,) = read_yaml("prometheus/shampoo.rules.test.yml")
    cases = {(case["alertname"], "exp_alerts" in case) for test in suite["tests"] for case in test["alert_rule_test"]}
    assert cases == {(alert["alert"], fires) for alert in ALERTS for fires in (True, False)}


@pytest.mark.integration
@pytest.mark.parametrize(
    ("hourly_totals", "fires"),
    [("1x27 2x72", False), ("1x9 2x90", True), ("_x100", True)],
    ids=["weekend", "stopped", "missing"],
)
def test_guide_alerts_on_a_stopped_schedule(tmp_path: Path, hourly_totals: str, fires: bool) -> None:
    (rules,) = find_blocks("docs/how-to/schedules.md", "yaml", heading="Get an alert when a scheduled job stops")
    (tmp_path / "rules.yml").write_text(json.dumps({"groups": [{"name": "guide", "rules": yaml.safe_load(rules)}]}))
    series = 'shampoo_job_outcomes_total{profile="default", kind="report", outcome="completed"}'
    test = {
        "interval": "1h",
        "input_series": [{"series": series, "values": hourly_totals}],
        "alert_rule_test": [{"eval_time": "100h", "alertname": "ReportNotCompleted", "exp_alerts": [{}] * fires}],
    }
    suite = {"rule_files": ["rules.yml"], "evaluation_interval": "1h", "tests": [test]}
    (tmp_path / "test.yml").write_text(json.dumps(suite))
    run(require("promtool"), "test", "rules", "test.yml", cwd=tmp_path)


def write_config(directory: Path, source: str, token: str, port: int = 8080) -> Path:
    """Copy a Prometheus configuration, with a local token file and short intervals."""
    shutil.copy(DEPLOY / "prometheus" / "shampoo.rules.yml", directory)
    (directory / "shampoo.token").write_text(token)
    text = (
        (DEPLOY / source / "prometheus.yml").read_text("utf-8").replace("/run/secrets/metrics_token", "shampoo.token")
    )
    path = directory / "prometheus.yml"
    path.write_text(text.replace(":8080", f":{port}").replace(": 15s", ": 1s"), "utf-8")
    return path


@pytest.mark.integration
@pytest.mark.parametrize("source", ["prometheus", "compose"])
def test_prometheus_config_is_valid_and_loads_the_alerts(tmp_path: Path, source: str) -> None:
    output = run(require("promtool"), "check", "config", write_config(tmp_path, source, "token"))
    assert f"{len(ALERTS)} rules found" in output


@pytest.mark.slow
def test_prometheus_scrapes_a_server_and_raises_alerts(queue: Queue, clock: Clock, tmp_path: Path) -> None:
    create_sample_jobs(queue, clock)
    address = f"{HOST}:{free_port()}"

    def active_alerts() -> set[str]:
        with urllib.request.urlopen(f"http://{address}/api/v1/alerts", timeout=20) as response:
            return {alert["labels"]["alertname"] for alert in json.load(response)["data"]["alerts"]}

    with RunningServer(queue.engine.url) as server:
        config = write_config(tmp_path, "prometheus", issue_token(queue, "prometheus", scope="metrics"), server.port)
        options = (f"--config.file={config}", f"--storage.tsdb.path={tmp_path}/data", f"--web.listen-address={address}")
        with spawn(require("prometheus"), *options):
            wait_until(lambda: active_alerts() >= {"ShampooJobsExhausted", "ShampooLeasesExpired"}, "alerts appear", 60)
