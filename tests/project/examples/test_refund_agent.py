"""The pydantic-ai example, in real workers and with a mock model."""

import json
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from scripts.generate import ROOT
from shampoo_queue import Shampoo
from tests.project.docs.pages import find_block
from tests.system.interop.clients import program

pytestmark = [pytest.mark.integration, pytest.mark.second_run]


@pytest.fixture
def shampoo(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Shampoo]:
    """A new queue, for commands that find pydantic-ai after the packages of this environment."""
    (packages,) = program("pydantic-ai", "python").parents[1].glob("lib/*/site-packages")
    (tmp_path / "sitecustomize.py").write_text(f"import sys\nsys.path.append({str(packages)!r})\n")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=os.pathsep)
    monkeypatch.setenv("SHAMPOO_URL", f"embedded://{tmp_path}/data")
    monkeypatch.delenv("AGENT_MODEL", raising=False)
    with Shampoo.connect() as queue:
        yield queue


def run(script: str) -> list[str]:
    return subprocess.check_output(["sh", "-ec", script], cwd=ROOT, text=True).splitlines()


def test_agent_repeats_no_call_after_a_deploy_and_pays_only_what_was_approved(shampoo: Shampoo) -> None:
    client = shampoo.client()
    job_id = client.enqueue(kind="answer", payload={"request": "Both cups were broken."}).job_id
    work = "shampoo work tests.project.examples.deployed_agent:app --burst"

    assert run(f"STOP_AT=1 {work}") == ["model call 1"]
    assert client.job(job_id).status == "queued"

    client.send(job_id, "turn 1: refund 20 dollars for order 7", True)
    assert run(f"STOP_AT=never {work}") == ["paying 20 dollars for order 7", "model call 2"]
    question = client.job(job_id).waiting_for
    assert question == "turn 2: refund 40 dollars for order 7"

    client.send(job_id, question, False)
    assert run(f"STOP_AT=never {work}") == ["model call 3"]
    assert client.result(job_id, timeout=0) == "The refund is paid. A person has declined the refund."


@pytest.mark.usefixtures("shampoo")
def test_commands_need_no_model_provider() -> None:
    heading = "[refund_agent.py](refund_agent.py): a pydantic-ai agent that asks before it pays"
    script = find_block("examples/README.md", "sh", heading=heading)
    *_, payment, shown = run(re.sub(r"^pip install .*\n", "", script))
    assert payment == "paying 0 dollars for order 0"
    assert json.loads(shown)["status"] == "completed"
