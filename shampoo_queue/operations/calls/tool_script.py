"""What the tools share: validate, add a request ID, run the script alone or pipelined, decode its reply."""

from collections.abc import Callable, Iterable, Mapping
from functools import partial
from itertools import batched
from typing import Any, ClassVar

from shampoo_queue.contract import BY_NAME, Meta, ToolReply, limit, validate_arguments
from shampoo_queue.contract.errors import (
    CallError,
    Denied,
    Internal,
    InvalidArgument,
    NotDurable,
    ShampooError,
    ToolError,
    Unauthenticated,
    Unavailable,
)
from shampoo_queue.operations.calls.arguments import ScriptArgs, check_fence, check_holder
from shampoo_queue.operations.calls.caller import Caller, CallHeader, settle_call
from shampoo_queue.operations.calls.remote import CALL_TOOL, RemoteRequest
from shampoo_queue.operations.calls.request_ids import (
    Reservation,
    call_digest,
    check_request_id,
    is_bucket,
    is_final,
    is_generated,
    slot_of,
)
from shampoo_queue.storage.protocol import Operation, OperationCancelled, ScriptCall

Fields = Mapping[str, Any]
Reply = list[Any]


class ToolScript[R: ToolReply]:
    """Connects a tool to a Lua script, by default the one of the same name.

    Subclasses implement `encode`, and either `decode` or `build_result`.
    """

    # Whether a call is safe to repeat if it passes the claim's fencing token (`fence`). If so, such a call stores no
    # idempotency record, unless the caller chose the request ID.
    idempotent_with_fence: ClassVar[bool] = False
    # Whether the tool ends or renews a claim. If so, a call without a fence sends the one that the caller remembers.
    acts_on_claim: ClassVar[bool] = False
    # Whether the tool starts a claim. If so, only its holder may repeat a call, or two processes would run one job.
    claims: ClassVar[bool] = False
    # Whether the tool creates a job. If so, `run` passes `encode` the arguments `id_seed`, `age_ms` and `trace`, which
    # is any trace context and the fields of enqueue hooks.
    creates_job: ClassVar[bool] = False
    # Whether `run` calls `follow_up` after a call has succeeded.
    follows_up: ClassVar[bool] = False

    def __init__(self, name: str, result_type: type[R], script: str | None = None) -> None:
        self.tool = BY_NAME[name]
        self.result_type = result_type
        self.script = script or name

    def validate(self, arguments: Any) -> dict[str, Any]:
        """Return the arguments in a canonical form, so that equivalent calls have the same digest."""
        return validate_arguments(self.tool, arguments).provided()

    def identify(self, arguments: Fields) -> Fields:
        """Return the arguments that a retry must repeat."""
        return arguments

    def _digest(self, arguments: Fields, holder: str, slot: str) -> str:
        identity = self.identify(arguments)
        if self.claims:
            return call_digest(self.tool.name, holder, identity)
        digest = call_digest(self.tool.name, "", identity)
        if holder and is_bucket(slot):  # a bucket may have records from before an upgrade; see idempotency.lua
            return f"{digest},{call_digest(self.tool.name, holder, identity)}"
        return digest

    def needs_conductor(self, arguments: Fields) -> bool:
        """Return whether only a conductor may make this call."""
        return self.tool.conductor_only

    def encode(self, arguments: Fields) -> ScriptArgs:
        """Return the script arguments that follow the `CallHeader`."""
        raise NotImplementedError

    def continuation(self, arguments: Fields, reply: Reply) -> ScriptArgs | None:
        """Return the arguments for another call if the script stopped at its work bound without a result."""
        return None

    def decode(self, arguments: Fields, reply: Reply) -> Fields:
        """Return the fields of the tool's result. The reply to a write starts with its effect."""
        raise NotImplementedError

    def build_result(self, arguments: Fields, reply: Reply, request_id: str) -> R:
        """Return the tool's result with its metadata."""
        meta = decode_meta(reply, request_id) if self.tool.writes else Meta(request_id)
        return self.result_type(meta=meta, **self.decode(arguments, reply))

    def follow_up(self, caller: Caller, reply: Reply) -> Operation[None]:
        """Run the further scripts that a reply asks for, and add their results to it."""
        yield from ()

    def undo(self, caller: Caller, arguments: Fields, reservation: Reservation) -> Operation[None]:
        """Clean up after a cancelled call, whose generated request ID the caller never learns."""
        yield from ()

    def run(
        self,
        caller: Caller,
        arguments: Any,
        *,
        request_id: str | None = None,
        fence: int | None = None,
        holder: str | None = None,
        extra: Fields | None = None,
        origin: Reservation | None = None,
    ) -> Operation[R]:
        """Call the tool and return its result. `request_id` and `holder` are as for `Client.call`.

        Args:
            arguments: The tool's arguments, not yet validated.
            fence: The claim's fencing token. `encode` finds it among the arguments.
            extra: Validated arguments that only the library offers.
            origin: For a create that is resent, the reservation of its first attempt.

        Raises:
            ToolError: The call failed. The error has the call's `request_id`.
        """
        if caller.remote:
            options = {"request_id": request_id, "fence": fence, "holder": holder}
            request = RemoteRequest(caller, CALL_TOOL, name=self.tool.name, arguments=arguments, **options)
            return (yield from convert_result(request.send, lambda each: self.result_type(meta=each.meta, **each)))
        trace = caller.enqueue_hooks.export_context() if self.creates_job else ""
        reservation = call = None
        if request_id is None:
            reservation = caller.request_ids.reserve()
            request_id = reservation.request_id
        try:
            fields = self.validate(arguments)
            slot = reservation.slot if reservation else slot_of(check_request_id(request_id))
            _add_fence(fields, fence)
            if extra:
                fields.update(extra)
            holder = caller.holder if holder is None else check_holder(holder)
            is_harmless = self.idempotent_with_fence and "fence" in fields
            if not self.tool.writes or (reservation and is_harmless):
                header = CallHeader(caller.identity, holder, request_id)
            else:
                digest = self._digest(fields, holder, slot)
                header = CallHeader(caller.identity, holder, request_id, slot, digest)
            if self.acts_on_claim and "fence" not in fields:
                # This is not in the digest, so that a retry is the same call after the fence has been forgotten.
                own_fence = caller.own_claims.find_fence(fields["job_id"])
                fields["fence"] = f"~{own_fence}" if own_fence else ""  # see lua/engine/store/fences.lua
            if self.creates_job:
                # These are not in the digest, so that a later retry, from another span or request, is the same call.
                origin = origin or reservation or _reserve_origin(caller, header)
                fields.setdefault("id_seed", caller.seed_id(origin.request_id, header.digest))
                fields.update(age_ms=origin.age_ms, trace=trace)
            call = ScriptCall(self.script, header + self.encode(fields), request_id)
            reply = yield call
            while next_arguments := self.continuation(fields, reply):
                call.arguments = header + next_arguments
                reply = yield call
        except OperationCancelled:
            if reservation:
                yield from self.undo(caller, fields, reservation)
            raise
        except CallError as error:
            error.request_id = request_id if isinstance(request_id, str) else None
            if isinstance(error, Unauthenticated):
                error._needs_conductor = self.needs_conductor(fields)  # noqa: SLF001
            if isinstance(error, Denied) and self.creates_job:
                _note_if_untagged(error, fields)
            if isinstance(error, NotDurable):
                error.result = self.build_result(fields, error.result, request_id)
            if isinstance(error, (Unavailable, Internal)):
                error.resend = partial(self.run, caller, arguments, fence=fence, holder=holder, extra=extra)
                if not (reservation and is_final(error)):
                    error.resend = partial(error.resend, request_id=request_id, origin=origin)
            if reservation:
                yield from settle_call(call, reservation, error)
            raise
        if reservation:
            yield from settle_call(call, reservation)
        if self.follows_up:
            yield from self.follow_up(caller, reply)
        return self.build_result(fields, reply, request_id)


def _reserve_origin(caller: Caller, header: CallHeader) -> Reservation:
    """Return what identifies a create whose caller gave its request ID.

    That ID does so only if the library generated it. One that the caller chose may be used again after a day.
    """
    reservation = caller.request_ids.reserve()
    reservation.release()
    if is_generated(header.request_id):
        return Reservation(header.slot, header.request_id, reserved_at=reservation.reserved_at)
    return reservation


def _note_if_untagged(error: Denied, job: Fields) -> None:
    """If a job without a project was denied for lack of a grant, add to the error which grant it needs.

    The hint follows from the caller's own arguments, so it reveals nothing.
    """
    is_untagged = not job.get("project") and "lane_id" not in job and "batch_id" not in job.get("options", ())
    if is_untagged and error.message.endswith(Denied.details["grant"]):
        error.message += ". This job names none, so it is untagged, which needs the grant ''"
        error.args = (error.message,)


def _add_fence(fields: dict[str, Any], fence: int | None) -> None:
    """Put the fence among a tool's arguments as text, whether it was sent as one of them or with the call."""
    if fence is not None and fields.setdefault("fence", fence) != fence:
        raise InvalidArgument("the fence argument differs from the fence sent with the call")
    if "fence" in fields:
        fields["fence"] = check_fence(fields["fence"])


def convert_result[T](run: Callable[[], Operation[Any]], convert: Callable[[Any], T]) -> Operation[T]:
    """Run an operation and apply `convert` to its result, also to one in `NotDurable` or from a later `resend`."""
    try:
        return convert((yield from run()))
    except ToolError as error:
        if isinstance(error, NotDurable):
            error.result = convert(error.result)
        if error.resend:
            error.resend = partial(convert_result, error.resend, convert)
        raise


def decode_meta(reply: Reply, request_id: str | None) -> Meta:
    """Return the metadata of a write."""
    return Meta(request_id, reply[0] == b"replayed", getattr(reply, "durability", "memory"))


def gather[T](operations: Iterable[Operation[T]]) -> Operation[list[T | ToolError]]:
    """Advance operations in lockstep, one pipeline per step, and return each result or error in order."""
    running = list(enumerate(operations))
    results: list[Any] = [None] * len(running)
    replies = results.copy()
    while True:
        waiting = []
        requests = []
        for (index, operation), reply in zip(running, replies, strict=True):
            try:
                request = _advance(operation, reply)
            except StopIteration as stop:
                results[index] = stop.value
            except ToolError as error:
                results[index] = error
            else:
                waiting.append((index, operation))
                requests.append(request)
        if not waiting:
            return results
        running = waiting
        replies = yield requests


def gather_all[T](operations: Iterable[Operation[T]]) -> Operation[list[T]]:
    """Return the results of independent operations, which share round trips a chunk at a time.

    An error is raised once its chunk has ended, and the later chunks do not start.
    """
    results: list[T] = []
    for chunk in batched(operations, limit("chunk_jobs"), strict=False):
        for result in (yield from gather(chunk)):
            if isinstance(result, ToolError):
                raise result
            results.append(result)
    return results


def _advance(operation: Operation[Any], reply: Any) -> Any:
    """Give an operation its reply, or raise that in it if it is an error. Return its next request."""
    if isinstance(reply, ShampooError):
        return operation.throw(reply)
    return operation.send(reply)
