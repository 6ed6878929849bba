"""Find or create a plan's directory, clone and quorum, and give them to a conductor."""

import fcntl
import hashlib
import json
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from shampoo_queue.client import Client
from shampoo_queue.conductor.agents import Commands
from shampoo_queue.conductor.conductor import Conductor
from shampoo_queue.conductor.plan import Plan
from shampoo_queue.conductor.repository import Repository
from shampoo_queue.contract import errors, limit
from shampoo_queue.contract.errors import ConfigurationError
from shampoo_queue.util.git import GitError
from shampoo_queue.util.reading import read_file


@contextmanager
def open_conductor(
    client: Client,
    plan: Plan,
    data_directory: Path,
    *,
    profile: str,
    project: str,
    quorum_id: str | None = None,
    restart: bool = False,
    commands: Commands | None = None,
) -> Iterator[Conductor]:
    """Lock a plan's directory, and yield a conductor for the given quorum, the saved one or a new one.

    Call its `start` next. With ``restart``, the lanes of the saved quorum are cancelled and a new one is opened.
    With ``commands``, its plan has the kinds of `OwnWorkers`.

    Raises:
        ConfigurationError: The plan does not suit its repository or its lanes, or another conductor is running it.
        Denied: The client is not a conductor with an explicit grant for the project.
    """
    if commands:
        plan.require_named_checks(commands)
    # The directory's name does not depend on the queue's URL. If the queue moves to a new address or is reached over
    # HTTP, the plan then continues instead of starting again.
    digest = hashlib.sha256(json.dumps([profile, project, plan.repo]).encode()).hexdigest()
    directory = data_directory / "plans" / f"{plan.name}-{digest[:16]}"
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    with open(directory / "quorum", "a") as saved:
        try:
            fcntl.flock(saved, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise ConfigurationError(f"another conductor is running the plan {plan.name!r}: stop it first") from None
        known = "".join(read_file(saved.name, "file").split()[-1:])
        if quorum_id is not None:
            _check_quorum(client, quorum_id)
        quorum_id = quorum_id or known
        repository = _open_repository(plan, directory / "clone", is_new=restart or not quorum_id)
        if restart and quorum_id:
            _abandon_quorum(client, quorum_id)
        if restart or not quorum_id:
            quorum_id = client.quorum_open(project=project).quorum_id
        if quorum_id != known:
            # Append the new ID instead of rewriting the file, so that a crash cannot lose the previous ID.
            print(quorum_id, file=saved, flush=True)
        if commands:
            plan = plan.with_commands(commands, quorum_id)
        conductor = Conductor(client, repository, plan, quorum_id, directory)
        conductor.check()
        yield conductor


def _open_repository(plan: Plan, directory: Path, *, is_new: bool) -> Repository:
    repository = Repository(plan, directory)
    try:
        repository.open()
        # Reject a checked-out target only for a new plan, where it is a mistake in the setup. In a plan that is under
        # way, somebody is probably looking at the work so far, so the conductor waits for them instead.
        if is_new and repository.is_target_checked_out():
            raise ConfigurationError(
                f"target: {plan.target!r} is checked out in {plan.repo}, so Git would refuse to push to it; "
                "switch to another branch there, or set another target in the plan"
            )
    except GitError as error:
        raise ConfigurationError(f"repo: {error}") from None
    return repository


def _abandon_quorum(client: Client, quorum_id: str) -> None:
    """Cancel a quorum's unfinished lanes and jobs, so that no agent continues them, and close it. Branches are kept."""
    for lane in client.lane_list(quorum_id=quorum_id, limit=limit("list_max")).lanes:
        for job in client.call("job_list", {"lane_id": lane.lane_id})["jobs"]:
            if job["state"] in ("queued", "claimed"):
                with suppress(errors.JobAlreadyTerminal, errors.JobNotFound):
                    client.cancel(job["job_id"], reason="the plan was restarted")
        if lane.state in ("open", "in_progress"):
            client.lane_set_state(lane_id=lane.lane_id, state="cancelled")
    # The quorum may be unknown here, because the saved ID can come from a run on another queue.
    with suppress(errors.UnknownQuorum, errors.QuorumNotOpen):
        client.quorum_close(quorum_id)


def _check_quorum(client: Client, quorum_id: str) -> None:
    """Keep a mistyped ID from replacing the saved one."""
    if not client.lane_list(quorum_id=quorum_id, limit=1).lanes:
        raise ConfigurationError("--quorum must be the ID that conduct printed, of a quorum that has lanes")
