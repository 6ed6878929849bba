"""The principal of a connection's default client: when it is registered, and what to say when it lacks a right.

If the user names no principal, it is `default`. On `embedded://` and `memory://` it gets each grant that it needs. On
another server it is registered only if the profile has no principal at all, as on a new Redis or one that has lost its
data. Nothing is checked in advance there: the first call is rejected, and is sent again after the set-up.
"""

import shlex
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import tee, zip_longest
from typing import Any

from shampoo_queue.client.environment import LOCAL_SCHEMES
from shampoo_queue.contract import limit, safe_name
from shampoo_queue.contract.errors import (
    Denied,
    InvalidArgument,
    NotDurable,
    ShampooError,
    Unauthenticated,
    Unavailable,
)
from shampoo_queue.operations.calls.arguments import check_name
from shampoo_queue.operations.calls.caller import Caller
from shampoo_queue.operations.manage.registry import RegistryOperations
from shampoo_queue.operations.queries.scope import find_grants
from shampoo_queue.storage.protocol import Operation, ScriptCall, Step, Stream
from shampoo_queue.transport.durability import defer_not_durable
from shampoo_queue.transport.executor import RedisTransport
from shampoo_queue.util.safe_logger import SafeLogger

log = SafeLogger("shampoo_queue")

# Three of the set-up's grants are reserved: the connection's own project, "" (no project) and "*" (all projects).
MAX_EXPECTED_PROJECTS = limit("listed_projects") - 3


@dataclass
class DefaultPrincipal:
    """Wraps the operations of a default client that has direct access to Redis.

    Attributes:
        project: The connection's default project.
        is_named: Whether the user has chosen the principal. Such a one is never registered here.
        shows_url: Whether a suggested command needs `--url`, because the URL is not from the environment.
        has_schedules: Whether a worker on this connection declares schedules, which only a conductor may store.
    """

    transport: RedisTransport
    registry: RegistryOperations
    name: str
    project: str
    is_named: bool
    shows_url: bool
    has_schedules: bool = False
    _projects: set[str] = field(default_factory=set)  # the projects that this connection creates in or claims from
    _local_grants: set[str] = field(default_factory=set)
    _was_accepted: bool = False

    @property
    def _is_local(self) -> bool:
        return not self.is_named and self.transport.url.startswith(LOCAL_SCHEMES)

    def wrap[T](self, operation: Operation[T], projects: Sequence[object] = ()) -> Operation[T]:
        """Run an operation. `projects` has the project of each entry that it creates, not yet validated."""
        if not self.is_named:
            yield from self._note_projects(projects)
            operation = _drive(operation, self._send)
        try:
            result = yield from operation
        except (Unauthenticated, Denied) as error:
            self._suggest_init(error, projects[0] if projects else None, creates=bool(projects))
            raise
        if isinstance(result, list):
            for item, project in zip_longest(result, projects):
                if isinstance(item, (Unauthenticated, Denied)):
                    self._suggest_init(item, project, creates=bool(projects))
        return result

    def set_up(self) -> Operation[None]:
        """Register the principal if it is not named, and the queue is local or has no principals.

        Raises:
            Unavailable: Redis is unreachable, or takes no writes.
        """
        if self.is_named:
            return
        grants = sorted(self._projects | {self.project})
        if self._is_local:
            self._local_grants.clear()
            yield from self._grant_locally({*grants, "", "*"})
            return
        # If Redis has accepted an earlier call, the profile once had data. Read `_was_accepted` before registering the
        # principal, because another thread's call may succeed and set the flag right afterwards.
        had_data = self._was_accepted
        try:
            is_new = yield from self.registry.add_first_principal(self.name, grants)
        except NotDurable:
            # The principal was written, so go on. The user's call follows, and has its own durability check.
            is_new = True
        except InvalidArgument:  # the connection's project has an invalid name, so no grant would help
            return
        except Unavailable as error:
            if error.retryable:
                raise
            return  # a Redis ACL forbids the set-up; the user's call will fail and suggest `shampoo init`
        yield from self.transport.note_newest_event()
        if is_new:
            self._log_set_up(grants, had_data)

    def _log_set_up(self, grants: list[str], had_data: bool) -> None:
        where = f"profile {self.transport.profile} on {self.transport.url}"
        if had_data:
            log.warning("%s is empty again: its data is gone, with all its jobs. Does Redis keep it on disk?", where)
        projects = ", ".join(map(safe_name, grants))
        log.warning("set up the new %s: principal %s can create and run the jobs of %s", where, self.name, projects)

    def expect(self, projects: Iterable[object]) -> None:
        """Have a later set-up grant these projects too."""
        for name in projects:
            if isinstance(name, str) and name not in self._projects and self._can_grant(name):
                self._projects.add(name)

    def _note_projects(self, projects: Sequence[object]) -> Operation[None]:
        self.expect(projects)
        if not self._is_local:
            return
        if not self._local_grants:
            yield from self._grant_locally({self.project, "", "*"})
        for name in projects:
            if isinstance(name, str) and name not in self._local_grants:
                yield from self._grant_locally({name})

    def _can_grant(self, project: str) -> bool:
        try:
            check_name("project", project, empty=True)
        except InvalidArgument:
            return False
        return project != "*" and len(self._projects) < MAX_EXPECTED_PROJECTS

    def _grant_locally(self, grants: set[str]) -> Operation[None]:
        missing = grants
        with suppress(NotDurable, InvalidArgument):  # the operation that follows reports these itself
            # Read the grants first, and write only if some are missing. Unlike a write, the read also works while the
            # profile is paused or full.
            with suppress(Unauthenticated):
                missing = grants - set((yield from find_grants(Caller(self.name), sorted(grants))).projects)
            if missing:
                ensure = self.registry.ensure_principal(self.name, conductor=True, grants=sorted(missing))
                yield from defer_not_durable(ensure)
        self._local_grants |= grants

    def _send(self, step: Step) -> Operation[Any]:
        """Send a step. If it raises `Unauthenticated`, it has changed nothing, so run `set_up` and send it again."""
        if isinstance(step, (list, Stream)):
            return (yield from self._send_pipeline(step))
        try:
            reply = yield step
        except Unauthenticated:
            yield from self.set_up()
            reply = yield step
        if isinstance(step, ScriptCall):
            self._was_accepted = True
        return reply

    def _send_pipeline(self, step: list[Any] | Stream) -> Operation[list[Any]]:
        if not (self._was_accepted or self._is_local):
            # Send a read first, so that any set-up happens before the pipeline. Otherwise another process could
            # register the principal halfway through the pipeline. The first jobs would then be rejected and resent, and
            # end up behind the later jobs.
            with suppress(ShampooError):  # on failure, go on: each call of the pipeline then reports its own error
                yield from _drive(find_grants(Caller(self.name)), self._send)
        if isinstance(step, Stream):
            calls, copies = tee(step.calls)
            replies = yield Stream(calls)
            requests: list[Any] = list(copies)
        else:
            requests = step
            replies = yield step
        rejected = [index for index, reply in enumerate(replies) if isinstance(reply, Unauthenticated)]
        if rejected:
            try:
                yield from self.set_up()
            except ShampooError as error:
                second_replies = [error] * len(rejected)
            else:
                second_replies = yield [requests[index] for index in rejected]
            for index, reply in zip(rejected, second_replies, strict=True):
                replies[index] = reply
        if any(isinstance(reply, list) for reply in replies):
            self._was_accepted = True
        return list(replies)

    def format_command(self, subcommand: list[str], arguments: list[str]) -> str:
        """Return a `shampoo` command for this server and profile."""
        command = ["shampoo", *subcommand]
        if self.shows_url:
            command += ["--url", self.transport.url]
        return shlex.join([*command, "--profile", self.transport.profile, *arguments])

    def _suggest_init(self, error: Unauthenticated | Denied, project: object, *, creates: bool) -> None:
        """Add to the error the `shampoo init` command that grants the least that the call needs.

        Suggest `--worker-only` only for a principal that the user has named. Producers and workers share the default.
        """
        needs_conductor = creates or self.has_schedules or isinstance(error, Denied) or error._needs_conductor  # noqa: SLF001
        role = ["--worker-only"] if self.is_named and not needs_conductor else []
        if not isinstance(project, str):
            # The call did not name a project, so suggest the connection's default. Skip that for `Denied`, which may
            # concern a job or lane in another project. Also skip it if the message already suggests `shampoo init`.
            if isinstance(error, Denied) or "shampoo init" in error.message:
                return
            project = self.project
        problem = "lacks the role or grant" if isinstance(error, Denied) else "is unknown or disabled"
        command = self.format_command(["init"], ["--as", self.name, "--project", project, *role])
        hint = f"principal {safe_name(self.name)} {problem} on {self.transport.url}; to set it up, run: {command}"
        error.message = f"{error.base_message}: {hint}"
        error.args = (error.message,)


def _drive[T](operation: Operation[T], send: Callable[[Step], Operation[Any]]) -> Operation[T]:
    """Run an operation, but pass each step that it yields to ``send``, and resume it with the reply or error."""
    resume: Callable[[Any], Step] = operation.send
    value = None
    while True:
        try:
            step = resume(value)
        except StopIteration as stop:
            result: T = stop.value
            return result
        try:
            value = yield from send(step)
            resume = operation.send
        except BaseException as error:
            # Pass cancellations to the operation too, so that it can clean up.
            value = error
            resume = operation.throw
