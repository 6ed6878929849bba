"""Selecting jobs by their concurrency group."""

from tests.support.cli import Cli
from tests.support.queue import Queue

LONG_GROUP = "g" * 300


def test_list_and_bulk_commands_select_one_group(queue: Queue) -> None:
    client = queue.principal("c", "p", conductor=True)
    ours, longer, _plain = (
        client.enqueue(kind="k", project="p", group=group).job_id for group in ("g", LONG_GROUP, None)
    )
    cli = Cli(queue)

    def list_ids(*filters: str) -> list[str]:
        return [job["job_id"] for job in cli.done("job", "list", *filters)["jobs"]]

    assert list_ids("--group", "g") == [ours]
    assert list_ids("--group", LONG_GROUP) == [longer]
    assert cli.run("job", "cancel", "--group", "", "--yes").error == "2 invalid_argument"
    assert cli.done("job", "cancel", "--group", "g", "--yes")["cancelled"] == 1
    assert list_ids("--status", "failed") == list_ids("--status", "failed", "--group", "g") == [ours]
    assert list_ids("--status", "failed", "--group", LONG_GROUP) == []
