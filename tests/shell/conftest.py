"""These tests run workers, with the fixtures of the worker's own tests."""

from tests.worker.conftest import *  # noqa: F403
from tests.worker.conftest import _fork_handler_processes  # noqa: F401
