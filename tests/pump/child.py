"""A pump process that resolves every name to loopback, and can freeze itself just before sending."""

import logging
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from unittest.mock import patch

from shampoo_queue import Shampoo
from shampoo_queue.pump import Pump, Sender
from shampoo_queue.pump.pool_limits import GuardedConnector
from tests.pump.helpers import LOOPBACK, resolve_to_loopback

LEASE_SECONDS = 3


def main(url: str, profile: str, holder: str, freeze_at: str) -> None:
    def with_freeze(step: str, function: Callable[..., Any]) -> Callable[..., Any]:
        async def wrapper(*args: Any, **kwargs: Any) -> Any:
            result = await function(*args, **kwargs)
            if step == freeze_at:
                print("freezing", flush=True)
                signal.raise_signal(signal.SIGSTOP)
            return result

        return wrapper

    logging.basicConfig(level=logging.INFO, format="%(message)s", stream=sys.stdout)
    pump = Pump(
        sender=Sender(allowed=LOOPBACK, resolve=with_freeze("resolve", resolve_to_loopback)),
        concurrency=8,
        lease_seconds=LEASE_SECONDS,
        retry_schedule=[0.01] * 4,
    )
    with (
        patch.object(GuardedConnector, "connect", with_freeze("connect", GuardedConnector.connect)),
        Shampoo.connect(url, profile=profile) as shampoo,
    ):
        pump.run(shampoo, "w", holder=holder)


@contextmanager
def spawn_pump(url: str, profile: str, holder: str, freeze_at: str = "") -> Iterator[subprocess.Popen[str]]:
    """Run `main` in a subprocess and kill it on exit. With ``freeze_at``, its log is piped for `wait_for_line`."""
    command = [sys.executable, "-m", "tests.pump.child", url, profile, holder, freeze_at]
    stdout = subprocess.PIPE if freeze_at else subprocess.DEVNULL
    with subprocess.Popen(command, stdout=stdout, text=True, cwd=Path(__file__).parents[2]) as child:
        try:
            yield child
        finally:
            child.kill()


def wait_for_line(child: subprocess.Popen[str], text: str) -> None:
    assert child.stdout is not None
    assert any(text in line for line in child.stdout), f"the child exited without logging {text!r}"


if __name__ == "__main__":
    main(*sys.argv[1:])
