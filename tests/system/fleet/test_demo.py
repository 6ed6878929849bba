"""`shampoo demo --fleet`."""

import re
import signal

import psutil
import pytest

from tests.support.servers import wait_until
from tests.system.fleet.helpers import Shell

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.timeout(300)]


def test_demo_ignores_git_settings_and_leaves_no_files(shell: Shell) -> None:
    (shell.folder / "gitconfig").write_text("[commit]\ngpgSign = true\n[gpg]\nprogram = false\n")
    output = shell.run("shampoo demo --fleet", TMPDIR=str(shell.repo))
    assert len(re.findall(r"^ok ", output, re.MULTILINE)) == 4
    assert "Killed the conductor" in output
    assert not list(shell.repo.iterdir())
    assert not (shell.folder / "data").exists()


def test_interrupted_demo_leaves_no_process_and_no_files(shell: Shell) -> None:
    demo = shell.start("shampoo demo --fleet", TMPDIR=str(shell.repo))
    wait_until(lambda: "running" in demo.output, "an agent runs", 120)
    started = psutil.Process(demo.process.pid).children(recursive=True)
    demo.process.send_signal(signal.SIGINT)
    assert demo.process.wait() == 130
    wait_until(lambda: not any(process.is_running() for process in started), "its processes end")
    assert not list(shell.repo.iterdir())
