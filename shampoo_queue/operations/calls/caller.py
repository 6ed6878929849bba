"""The identities that run scripts: a `Caller` is a principal limited by its grants, an `Operator` is not."""

import os
import socket
from collections.abc import Sequence
from contextlib import suppress
from functools import cached_property
from typing import Any, NamedTuple

from shampoo_queue.contract import limit
from shampoo_queue.contract.errors import CallError, Denied, Unauthenticated
from shampoo_queue.contract.tokens import TokenCredential
from shampoo_queue.operations.calls.arguments import check_holder, check_name, is_unicode
from shampoo_queue.operations.calls.enqueue_hooks import EnqueueHooks
from shampoo_queue.operations.calls.own_claims import OwnClaims
from shampoo_queue.operations.calls.request_ids import RequestIds, Reservation, call_digest, is_final
from shampoo_queue.storage.protocol import Operation, ScriptCall

# The scripts that `Operator.run_script` may run with a token. It raises `Denied` for the others, because a script that
# accepts no tokens would report even a valid token as unauthenticated.
TOKEN_SCRIPTS = (
    "batch_close",
    "job_cancel",
    "job_prioritize",
    "job_requeue",
    "job_revive",
    "job_run_now",
    "job_send",
    "kind_set",
    "schedule_pause",
    "token_revoke",
)

_MAX_LENGTH_BEFORE_PID = limit("project") - 12


class CallHeader(NamedTuple):
    """The leading arguments of every script."""

    identity: str
    holder: str = ""
    request_id: str = ""
    slot: str = ""
    digest: str = ""


class Caller:
    """A principal and the process that acts for it.

    Args:
        client_id: The principal's ID, or a `TokenCredential`, which each script verifies as part of the call.
        holder: The name of this process in the history. Defaults to `host/pid`.
        ids: A source of request IDs to share with other callers.
        remote: Whether a server runs the operations; see `operations.calls.remote`.
        principal: The principal's ID, if `client_id` is its token.
    """

    def __init__(
        self,
        client_id: Any,
        holder: str | None = None,
        ids: RequestIds | None = None,
        remote: bool = False,
        principal: str | None = None,
    ) -> None:
        self.remote = remote
        self.location = ""  # the profile and the server without its password, for messages
        self.project: str | None = None  # the project for a new job that has neither a project nor a lane
        # A hook that wraps an operation, and also receives the projects that the operation writes to. The default
        # client uses it to grant itself those projects on a local queue, and to explain missing rights.
        self.with_setup = _without_setup
        self.enqueue_hooks = EnqueueHooks()
        self.own_claims = OwnClaims()
        self.client_id = client_id
        self.principal = principal or client_id
        self.request_ids = ids or RequestIds()
        self._custom_holder = holder
        self._holders = {}  # by process ID
        if holder is not None:
            self._holders[os.getpid()] = check_holder(holder)

    @property
    def holder(self) -> str:
        """The name of this process. A forked child gets a different name from its parent."""
        pid = os.getpid()
        if pid not in self._holders:
            if self._custom_holder is None:
                self._holders[pid] = default_holder()
            else:
                self._holders[pid] = f"{self._custom_holder[:_MAX_LENGTH_BEFORE_PID]}+{pid}"
        return self._holders[pid]

    @cached_property
    def identity(self) -> str:
        """The client ID or token as a script argument.

        Raises:
            Unauthenticated: No principal could have this client ID.
        """
        client_id = self.client_id
        if isinstance(client_id, TokenCredential):
            return str(client_id)
        if not is_unicode(client_id) or len(client_id) > limit("project"):
            raise Unauthenticated
        if client_id.startswith("\0"):  # Scripts would read it as a token.
            raise Unauthenticated
        return client_id

    def find_default_project(self) -> str | None:
        """Return the project for a new job or batch that names none, here and now."""
        inherit = self.enqueue_hooks.inherit_project
        return (inherit and inherit()) or self.project

    def seed_id(self, request_id: str, digest: str) -> str:
        """Return the seed of a new job's ID, which is the same whenever this call is sent.

        The seed includes the principal, so that no caller can take or probe the ID of another's job. It includes the
        `digest` of the call, so that a request ID that is reused for another job does not lose that job.
        """
        return f"{self.principal}\n{request_id}\n{digest}"

    def run_script(self, script: str, *arguments: str) -> Operation[Any]:
        """Run a script that is safe to repeat without a request ID, and return its raw reply."""
        return (yield ScriptCall(script, CallHeader(self.identity, self.holder) + arguments))


class Operator:
    """The identity behind registry changes and operator controls.

    Args:
        operator: A name for the history, for an operator with direct access to Redis. Or a token presented to the
            server, which is limited to `TOKEN_SCRIPTS` and to its principal's grants.
    """

    def __init__(self, operator: str | TokenCredential) -> None:
        self._uses_token = isinstance(operator, TokenCredential)
        self.operator = str(operator) if self._uses_token else check_name("operator", operator)
        self._request_ids = RequestIds()

    def run_script(self, script: str, *arguments: str) -> Operation[Any]:
        """Run a script under a new request ID, and return its raw reply."""
        if self._uses_token and script not in TOKEN_SCRIPTS:
            raise Denied("this operation needs direct access to Redis and cannot be run with a token")
        # With a token, leave `holder` (the process name in the history) empty, because any server process may handle
        # the request.
        holder = "" if self._uses_token else default_holder()
        reservation = self._request_ids.reserve()
        digest = call_digest(script, arguments)
        header = CallHeader(self.operator, holder, reservation.request_id, reservation.slot, digest)
        call = ScriptCall(script, header + arguments, header.request_id)
        try:
            reply = yield call
        except CallError as error:
            yield from settle_call(call, reservation, error)
            raise
        yield from settle_call(call, reservation)
        return reply


def _without_setup[T](operation: Operation[T], _projects: Sequence[object], /) -> Operation[T]:
    return operation


def default_holder() -> str:
    """Return `host/pid` for this process."""
    return f"{socket.gethostname()[:100]}/{os.getpid()}"


def settle_call(call: ScriptCall | None, reservation: Reservation, error: CallError | None = None) -> Operation[None]:
    """Release a call's request ID slot if its result is final, and keep delayed copies of the call from running.

    An attempt that got no reply may still be in the network. If the retry stored no idempotency record, because it was
    rejected or claimed nothing, that copy would run as a new call. The script `call_close` prevents that. Its errors
    are ignored, because the call's result is valid anyway.
    """
    if error and not is_final(error):
        return
    if call and call.unanswered and reservation.series and not isinstance(error, Unauthenticated):
        header = CallHeader._make(call.arguments[: len(CallHeader._fields)])
        if header.slot:
            with suppress(CallError):
                yield ScriptCall("call_close", header, call.request_id)
    reservation.release()
