"""Models are built on first use, which a fork can interrupt."""

import subprocess
import sys

import pytest

from tests.support.queue import Queue

pytestmark = pytest.mark.costly

# The thread stops inside pydantic's lock for a moment, and the main thread forks meanwhile.
SCRIPT = """
import os, signal, sys, threading, time
from shampoo_queue import Shampoo
from shampoo_queue.contract import BY_NAME

client = Shampoo.connect(sys.argv[1], profile=sys.argv[2]).client("c")
client.grants()
is_building = threading.Event()

def pause(cls):
    is_building.set()
    time.sleep(0.2)

BY_NAME["job_claim"].arguments.__pydantic_on_complete__ = classmethod(pause)
thread = threading.Thread(target=client.job_claim)
thread.start()
assert is_building.wait(30), "the model was built before its first use"
child = os.fork()
if not child:
    signal.alarm(30)
    os._exit(client.lane_list().count)
thread.join()
sys.exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
"""


def test_fork_during_another_threads_first_call(queue: Queue) -> None:
    queue.principal("c", "p")
    subprocess.run([sys.executable, "-W", "ignore", "-c", SCRIPT, queue.engine.url, queue.profile], check=True)
