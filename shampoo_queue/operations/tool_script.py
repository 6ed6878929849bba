"""The steps that the nine tools share: validate, add a request ID, run the script, decode its reply."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Generic, TypeVar

from shampoo_queue.contract import BY_NAME, Meta, Result, ToolResult, validate_arguments
from shampoo_queue.contract.errors import NotDurable, ToolError
from shampoo_queue.operations.arguments import ScriptArgs, check_fence, check_holder
from shampoo_queue.operations.caller import Caller, CallHeader, send_and_close, send_call
from shampoo_queue.operations.request_ids import call_digest, check_request_id, is_final, slot_of
from shampoo_queue.storage.codec import decode_text
from shampoo_queue.storage.commands import DurableReply, Effect, Operation, ScriptCall

R = TypeVar("R", bound=Result)
Fields = Mapping[str, Any]
Reply = list[Any]


class ToolScript(Generic[R]):
    """Connects a tool to the Lua script of the same name. Subclasses implement `encode` and `decode`."""

    def __init__(self, name: str, result_type: type[R]) -> None:
        self.tool = BY_NAME[name]
        self.result_type = result_type

    def validate(self, arguments: Any) -> Fields:
        """Return the arguments in a canonical form, so that equivalent calls have the same digest."""
        return validate_arguments(self.tool, arguments).provided()

    def encode(self, arguments: Fields) -> ScriptArgs:
        """Return the script arguments that follow the `CallHeader`."""
        raise NotImplementedError

    def send(self, call: ScriptCall) -> Operation[Reply]:
        """Send the call and return the script's reply."""
        return send_call(call)

    def classify(self, reply: Reply) -> Effect:
        """Return whether the script wrote, replayed an earlier result or changed nothing."""
        return Effect.REPLAYED if decode_text(reply[-1]) in ("replay", "idempotent") else Effect.WRITTEN

    def decode(self, arguments: Fields, reply: Reply) -> Fields:
        """Return the fields of the tool's result."""
        raise NotImplementedError

    def decode_meta(self, arguments: Fields, reply: Reply, request_id: str | None) -> Meta:
        """Return the result's metadata."""
        return Meta(request_id, replayed=self.classify(reply) is Effect.REPLAYED, durability=durability_of(reply))

    def digest(self, holder: str, arguments: Fields, fence: str = "", extra: ScriptArgs = ()) -> str:
        """Return the idempotency digest of a call with validated arguments."""
        return call_digest(self.tool.name, holder, fence, arguments, *extra)

    def run(
        self,
        caller: Caller,
        arguments: Fields,
        *,
        request_id: str | None = None,
        fence: int | None = None,
        extra: ScriptArgs = (),
    ) -> Operation[R]:
        """Call the tool like `call`, and return its result model."""
        try:
            result = yield from self.call(caller, arguments, request_id=request_id, fence=fence, extra=extra)
        except NotDurable as error:
            error.result = self.result_type(meta=error.result.meta, **error.result)
            raise
        return self.result_type(meta=result.meta, **result)

    def call(
        self,
        caller: Caller,
        arguments: Any,
        *,
        request_id: str | None = None,
        fence: int | None = None,
        holder: str | None = None,
        extra: ScriptArgs = (),
    ) -> Operation[ToolResult]:
        """Call the tool and return its result as a dict.

        Args:
            caller: The calling principal.
            arguments: The tool's arguments, not yet validated.
            request_id: The idempotency key. Generated if omitted.
            fence: The claim's fencing token.
            holder: Overrides the caller's holder.
            extra: Trailing script arguments that only the library offers, such as a delay.

        Raises:
            ToolError: The call failed. The error has the call's `request_id`.
        """
        reservation = None
        if request_id is None:
            reservation = caller.request_ids.reserve()
            request_id = reservation.request_id
        try:
            arguments = self.validate(arguments)
            slot = reservation.slot if reservation else slot_of(check_request_id(request_id))
            encoded_fence = check_fence(fence)
            holder = caller.holder if holder is None else check_holder(holder)
            if self.tool.writes:
                digest = self.digest(holder, arguments, encoded_fence, extra)
                header = CallHeader(caller.encode_identity(), holder, request_id, slot, digest, encoded_fence)
            else:
                header = CallHeader(caller.encode_identity(), holder, fence=encoded_fence)
            script_args = (*header, *self.encode(arguments), *extra)
            call = ScriptCall(self.tool.name, script_args, request_id, classify=self.classify)
            reply = yield from (send_and_close(call, self.send) if reservation else self.send(call))
        except ToolError as error:
            error.request_id = request_id if isinstance(request_id, str) else None
            if isinstance(error, NotDurable):
                error.result = self._build_result(arguments, error.result, request_id)
            if reservation and is_final(error):
                reservation.release()
            raise
        if reservation:
            reservation.release()
        return self._build_result(arguments, reply, request_id)

    def _build_result(self, arguments: Fields, reply: Reply, request_id: str) -> ToolResult:
        result = ToolResult(self.decode(arguments, reply))
        result.meta = self.decode_meta(arguments, reply, request_id)
        return result


def durability_of(reply: Any) -> str:
    """Return the durability level that the transport confirmed for a reply."""
    return reply.durability if isinstance(reply, DurableReply) else "memory"
