"""The pydantic-ai example, in real workers and with a mock model."""

import json
import os
import re
import shlex
import subprocess
import sys
from collections.abc import Iterator, Sequence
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
    monkeypatch.setenv("CALLS", str(tmp_path / "calls"))
    monkeypatch.delenv("AGENT_MODEL", raising=False)
    with Shampoo.connect() as queue:
        yield queue


def run(script: str) -> list[str]:
    return subprocess.check_output(["sh", "-ec", script], cwd=ROOT, text=True).splitlines()


def play(script: Sequence[object], stop_at: int = 0) -> list[str]:
    """Run a worker whose model gives these replies in turn, and return its output."""
    variables = f"SCRIPT={shlex.quote(json.dumps(script))} STOP_AT={stop_at}"
    return run(f"{variables} shampoo work tests.project.examples.deployed_agent:app --burst")


def refund(order_id: int = 7, dollars: int = 20, call_id: str = "call") -> dict[str, object]:
    """Return a call of the tool. Some providers use the same ID in each reply."""
    return {"tool_name": "refund", "args": {"order_id": order_id, "dollars": dollars}, "tool_call_id": call_id}


def test_agent_repeats_no_call_after_a_deploy_and_pays_only_what_was_approved(shampoo: Shampoo) -> None:
    client = shampoo.client()
    job_id = client.enqueue(kind="answer", payload={"request": "Both cups were broken."}).job_id
    script = [[refund()], [refund(dollars=40)], "report"]

    assert play(script, stop_at=1) == ["model call 1"]
    assert client.job(job_id).status == "queued"

    client.send(job_id, "turn 1: refund 20 dollars for order 7", True)
    assert play(script) == ["paying 20 dollars for order 7", "model call 2"]
    question = client.job(job_id).waiting_for
    assert question == "turn 2: refund 40 dollars for order 7"

    client.send(job_id, question, False)
    assert play(script) == ["model call 3"]
    assert client.result(job_id, timeout=0) == "The refund is paid. A person has declined the refund."


@pytest.mark.parametrize("kind", ["chat", "saved_chat"])
def test_each_call_in_a_chat_is_a_question_of_its_own(shampoo: Shampoo, kind: str) -> None:
    script = ["pause", [refund()], "no", [refund(), refund(call_id="other")], [refund(-1)], [refund(8)], "done"]
    later_answers = {
        "turn 3: refund 20 dollars for order 7": False,
        "turn 3, call 2: refund 20 dollars for order 7": True,
        "turn 4: refund 20 dollars for order -1": True,
        "turn 5: refund 20 dollars for order 8": True,
    }
    client = shampoo.client()
    job_id = client.enqueue(kind=kind, payload={"requests": ["A refund, please.", "Please!"]}).job_id

    client.send(job_id, "turn 1: refund 20 dollars for order 7", False)
    assert play(script) == ["model call 1", "model call 2", "model call 3", "model call 4"]
    assert client.job(job_id).waiting_for == "turn 3: refund 20 dollars for order 7"

    for question, answer in later_answers.items():
        client.send(job_id, question, answer)
    assert [line for line in play(script) if not line.startswith("model call")] == [
        "paying 20 dollars for order 7",
        "told to retry: There is no such order.",
        "paying 20 dollars for order 8",
    ]
    assert client.result(job_id, timeout=0) == ["no", "done"]


@pytest.mark.parametrize("pause", ["pause", "poll"])
def test_paused_reply_continues_after_a_deploy(shampoo: Shampoo, pause: str) -> None:
    script = [pause, pause, pause, [refund()], pause, "done"]
    client = shampoo.client()
    job_id = client.enqueue(kind="answer", payload={"request": "My cup arrived broken."}).job_id
    client.send(job_id, "turn 1: refund 20 dollars for order 7", True)

    assert play(script, stop_at=2) == ["model call 1", "model call 2"]
    assert play(script) == [
        "model call 3",
        "model call 4",
        "paying 20 dollars for order 7",
        "model call 5",
        "model call 6",
    ]
    assert client.job(job_id).status == "completed"


@pytest.mark.usefixtures("shampoo")
def test_commands_need_no_model_provider() -> None:
    heading = "[refund_agent.py](refund_agent.py): a pydantic-ai agent that asks before it pays"
    script = find_block("examples/README.md", "sh", heading=heading)
    *_, payment, shown = run(re.sub(r"^pip install .*\n", "", script))
    assert payment == "paying 0 dollars for order 0"
    assert json.loads(shown)["status"] == "completed"
