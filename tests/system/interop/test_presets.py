"""The real programs accept the commands of `shampoo conduct --agent`, and send the prompt from stdin to their model."""

import os
import re
import subprocess
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from shampoo_queue.conductor.agents import PRESETS
from tests.support.programs import require
from tests.support.servers import HOST
from tests.system.interop import clients
from tests.system.interop.install import FOLDER

pytestmark = [pytest.mark.integration, pytest.mark.slow]

PROMPT = "Add a table for saved searches."
PROGRAMS = [FOLDER / "agents/node_modules" / name for name in ("@anthropic-ai/claude-code-linux-x64", ".bin")]
CODEX_CONFIG = """
model_provider = "local"
[model_providers.local]
name = "local"
base_url = "{url}/v1"
"""


class Model(ThreadingHTTPServer):
    """Records each request, and refuses it."""

    def __init__(self) -> None:
        super().__init__((HOST, 0), _Handler)
        self.requests: list[bytes] = []
        self.url = f"http://{HOST}:{self.server_port}"


class _Handler(BaseHTTPRequestHandler):
    server: Model

    def do_POST(self) -> None:
        self.server.requests.append(self.rfile.read(int(self.headers["Content-Length"])))
        self.send_error(400)


@pytest.fixture
def model() -> Iterator[Model]:
    with Model() as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.shutdown()


@pytest.mark.parametrize("step", ["code", "review"])
@pytest.mark.parametrize("agent", PRESETS)
def test_program_accepts_its_command(model: Model, tmp_path: Path, agent: str, step: str) -> None:
    clients.require("agents")
    subprocess.run([require("git"), "init", "-q", tmp_path], check=True)
    (tmp_path / ".codex").mkdir()
    (tmp_path / ".codex/config.toml").write_text(CODEX_CONFIG.format(url=model.url))
    environment = {
        "HOME": str(tmp_path),
        "PATH": os.pathsep.join(map(str, [*PROGRAMS, clients.node().parent, os.defpath])),
        "ANTHROPIC_BASE_URL": model.url,
        "ANTHROPIC_API_KEY": "unused",
        "CLAUDE_CODE_DISABLE_NONESSENTIAL_TRAFFIC": "1",
    }
    command = getattr(PRESETS[agent], step)

    ran = subprocess.run(
        command, shell=True, cwd=tmp_path, env=environment, input=PROMPT, capture_output=True, text=True
    )

    assert any(PROMPT.encode() in request for request in model.requests), ran.stdout + ran.stderr
    assert not re.search("dangerous|bypass|yolo|full-access", command)
