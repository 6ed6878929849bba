"""Follow the guide that spreads projects over a cluster, on three nodes."""

import json
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from shampoo_queue import Shampoo, ToolError
from tests.project.docs.pages import find_block, find_commands
from tests.support.cli import PROGRAM
from tests.support.http_server import RunningServer
from tests.support.servers import Cluster, valkey

PAGE = "docs/how-to/sentinel-and-cluster.md"


@pytest.fixture
def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Cluster]:
    cluster = Cluster(valkey(), tmp_path)
    cluster.start()
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("SHAMPOO_URL", cluster.url)
    yield cluster
    cluster.stop()


@pytest.mark.slow
def test_projects_are_spread_over_all_nodes(cluster: Cluster) -> None:
    Path("fleet.py").write_text(find_block(PAGE, "python", title="fleet.py"))
    for arguments in find_commands(PAGE, "shampoo", heading="3. Register principals in each profile"):
        subprocess.run([*PROGRAM, *arguments], check=True)
    heading = "4. Create jobs and run workers"
    subprocess.run([sys.executable, "-c", find_block(PAGE, "python", heading=heading)], check=True)
    work, status = ([*PROGRAM, *arguments] for arguments in find_commands(PAGE, "shampoo", heading=heading))
    assert subprocess.check_output([*work, "--burst"]).count(b"reporting on") == 4
    assert [each["jobs"]["completed"] for each in json.loads(subprocess.check_output(status))["profiles"]] == [2, 1, 1]
    assert [len(node.call("KEYS", "shampoo:{shard-?}:profile")) for node in cluster.nodes[:3]] == [1, 1, 1]

    with RunningServer(cluster.url) as server:
        for profile, project in (("shard-2", "search"), ("shard-3", "media")):
            with (
                Shampoo.connect(profile=profile) as direct,
                Shampoo.connect(server.url, token=direct.registry.issue_token("fleet").token) as remote,
            ):
                job_id = direct.client("fleet").enqueue(kind="report", project=project).job_id
                assert remote.client().job_claim().job_id == job_id
                with pytest.raises(ToolError, match="outside client scope"):
                    direct.client("fleet").enqueue(kind="report", project="shop")
