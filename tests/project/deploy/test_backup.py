"""The backup and restore procedures, under load."""

import shutil
from contextlib import closing
from pathlib import Path

import pytest

from shampoo_queue.contract.errors import JobNotClaimed
from tests.conftest import program
from tests.project.deploy.helpers import SERVERS
from tests.support.load import Load, add_principals, full_history, open_queue
from tests.support.servers import Server, wait_until

pytestmark = pytest.mark.integration


def copy_rdb(source: Server, target: Server) -> None:
    source.call("BGSAVE")
    wait_until(lambda: not source.call("INFO", "persistence")["rdb_bgsave_in_progress"], "BGSAVE finishes")
    shutil.copy(source.folder / "dump.rdb", target.folder)


def copy_aof(source: Server, target: Server) -> None:
    source.call("CONFIG", "SET", "auto-aof-rewrite-percentage", "0")
    shutil.rmtree(target.folder / "appendonlydir")
    shutil.copytree(source.folder / "appendonlydir", target.folder / "appendonlydir")


@pytest.mark.parametrize("kind", SERVERS)
@pytest.mark.parametrize("method", ["rdb", "aof"])
def test_backup_restores_a_consistent_earlier_state(tmp_path: Path, kind: str, method: str) -> None:
    # With everysec and a slow disk, the first claim might not be in the file yet.
    options = ("--appendonly", "yes", "--appendfsync", "always") if method == "aof" else ()
    with Server(program(kind), tmp_path, *options) as source, Server(program(kind), tmp_path, *options) as target:
        target.stop()
        with closing(open_queue(source.url)) as queue:
            add_principals(queue)
            queue.create(queue.shampoo.client("c"), 2, project="p")
            worker = queue.shampoo.client("w", holder="h")
            early = worker.job_claim(kind="k", lease_seconds=600)
            with Load(source.url, queue.profile) as load:
                load.wait_for_progress(20)
                (copy_aof if method == "aof" else copy_rdb)(source, target)
                late = worker.job_claim(kind="k", lease_seconds=600)
                worker.job_complete(job_id=late.job_id, outcome="completed")
            history = full_history(queue)

        target.start()
        with closing(open_queue(target.url, queue.profile)) as restored:
            events = full_history(restored)
            assert events == history[: len(events)]
            assert restored.problems() == []

            # A lease from before the backup is still valid.
            worker = restored.shampoo.client("w", holder="h")
            assert worker.job_complete(job_id=early.job_id, outcome="completed", fence=early.fence).state == "completed"

            # A job claimed after the backup runs again, with a higher fence.
            with pytest.raises(JobNotClaimed):
                worker.job_complete(job_id=late.job_id, outcome="completed", fence=late.fence)
            retry = worker.job_claim(kind="k")
            assert retry.job_id == late.job_id
            assert retry.fence and late.fence and retry.fence > late.fence
