"""Follow the guides that need several terminals, in a real shell and with default settings."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from scripts.generate import ROOT
from tests.project.docs.pages import PAGES, find_blocks, find_commands, find_printed
from tests.support.programs import require
from tests.support.servers import Server, free_port, is_listening, wait_until

pytestmark = pytest.mark.integration


@pytest.fixture(autouse=True)
def _set_up_shell(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=os.pathsep)
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    monkeypatch.setenv("SHAMPOO_URL", "embedded://./data")


def run(script: str) -> str:
    return subprocess.check_output(["bash", "-euc", script], text=True)


@contextmanager
def serve(script: str, port: int) -> Iterator[None]:
    """Run a script whose last line starts a server, with its output in server.log."""
    *setup, command = script.splitlines()
    with subprocess.Popen(["bash", "-euc", "\n".join([*setup, f"exec {command} > server.log"])]) as server:
        try:
            wait_until(lambda: is_listening(port), "the server listens", 90)
            yield
        finally:
            server.terminate()


def test_webhook_guide() -> None:
    page, port = "docs/how-to/webhooks.md", free_port()
    blocks = find_blocks(page, "sh") + find_blocks(page, "python")
    start_receiver, sender, receiver, *programs = (block.replace("9000", str(port)) for block in blocks)
    Path("receiver.py").write_text(receiver)
    with serve(start_receiver, port):
        subprocess.run([sys.executable, "-c", "\n".join(programs)], check=True)
        run(sender)
    assert sorted(re.findall(r"order (\d+) shipped", Path("server.log").read_text())) == ["17", "18", "19", "20"]


def test_first_webhook_follows_the_tutorial_on_one_redis(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    page, port = "docs/how-to/webhooks.md", free_port()
    start_receiver, sender = (block.replace("9000", str(port)) for block in find_blocks(page, "sh"))
    Path("receiver.py").write_text(find_blocks(page, "python")[0].replace("9000", str(port)))
    Path("tasks.py").write_text(find_blocks("docs/tutorial.md", "python")[0])
    with Server(require("redis-server"), tmp_path / "redis") as redis, serve(start_receiver, port):
        monkeypatch.setenv("SHAMPOO_URL", redis.url)
        subprocess.run([sys.executable, "-c", "import tasks; tasks.price.enqueue('tea')"], check=True)
        run(sender)
    assert Path("server.log").read_text() == "order 17 shipped\n"


def test_signing_guide() -> None:
    page, port = "docs/how-to/sign-webhooks.md", free_port()
    receiver = find_blocks("docs/how-to/webhooks.md", "python")[0]
    hooks, shop, *_django = find_blocks(page, "python")
    for name, source in {"receiver.py": receiver, "hooks.py": hooks, "shop.py": shop}.items():
        Path(name).write_text(source.replace("9000", str(port)))
    start_receiver, pump, _drop_in = find_blocks(page, "sh")
    with serve(start_receiver, port):
        run(pump)
    assert Path("server.log").read_text() == "order 21 shipped\n"


def test_readme_runs_twice_on_one_redis(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    core, tasks, caller = find_blocks("README.md", "python")
    init, work = re.findall(r"`(shampoo (?:init|work).*?)`", PAGES["README.md"])[:2]
    Path("core.py").write_text(core)
    Path("tasks.py").write_text(tasks)
    Path("caller.py").write_text(caller.replace("timeout=10", "timeout=90"))  # for a busy machine
    with Server(require("redis-server"), tmp_path / "redis") as redis:
        monkeypatch.setenv("SHAMPOO_URL", redis.url)
        for _ in range(2):
            assert run("python core.py") == find_printed(core)
            run(init)
            with subprocess.Popen(work.split()) as worker:
                try:
                    assert run("python caller.py") == find_printed(caller)
                finally:
                    worker.terminate()
        status, commands = (
            subprocess.check_output([require("redis-cli"), "-u", redis.url, *arguments], text=True)
            for arguments in find_commands("README.md", "redis-cli")
        )
    assert "greet in shop: 0 queued, 2 completed" in status
    assert {"explain", "retry", "cancel", "pause"} <= set(commands.split())


def test_readme_webhook() -> None:
    require("openssl")
    port = free_port()
    (script,) = (block for block in find_blocks("README.md", "sh") if "shampoo pump" in block)
    create_secret, create_job, pump = script.replace("https://example.com", f"http://127.0.0.1:{port}").splitlines()
    run(create_secret)
    secret = json.loads(Path("secrets.json").read_text())["*"]
    with serve(f"export SECRET={secret}\npython -m examples.receiver {port}", port):
        run(f"{create_job}\n{pump} --allow-network 127.0.0.0/8 --burst")
    assert Path("server.log").read_text().endswith(" order 17 shipped\n")
