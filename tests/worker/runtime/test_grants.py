"""A worker whose grants change while it runs."""

import shlex
from unittest.mock import patch

import pytest

from shampoo_queue.worker.runtime import profile_run
from tests.support.cli import Cli
from tests.support.servers import wait_until
from tests.worker.helpers import Harness, WorkerClock, make_worker


@pytest.mark.parametrize("grant", ["p", "*"])
@pytest.mark.parametrize("projects", [None, ["p"]])
def test_lost_grant_is_logged_with_a_remedy_that_works(
    harness: Harness,
    worker_clock: WorkerClock,
    caplog: pytest.LogCaptureFixture,
    grant: str,
    projects: list[str] | None,
) -> None:
    registry = harness.queue.shampoo.registry
    registry.revoke("w", "p")
    registry.grant("w", grant)
    registry.grant("w", "other")
    with patch.object(profile_run, "HEARTBEAT_SECONDS", 0.05), harness.run(make_worker(), projects=projects):
        harness.wait(harness.create())
        assert "no grant" not in caplog.text
        registry.revoke("w", grant)
        job_id = harness.create()
        worker_clock.advance(30)
        wait_until(lambda: "principal w has no grant for project" in caplog.text, "the worker warns")
        assert harness.client.grants() == ["other"]
        (warning,) = [message for message in caplog.messages if "no grant" in message]
        Cli(harness.queue).done(*shlex.split(warning.partition("run: shampoo ")[2]))
        worker_clock.advance(10)
        assert harness.wait(job_id).state == "completed"
