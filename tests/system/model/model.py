"""A reference model of the queue in plain Python, written from the contract.

The model receives the same calls as a real queue, along with the IDs that the queue generated or chose.
"""

from collections.abc import Mapping
from typing import Any, NamedTuple

from tests.system.model.arguments import normalize_arguments
from tests.system.model.registry import Fields, Rejected, format_time, require
from tests.system.model.retention import Retention

IDEMPOTENCY_WINDOW_MS = 600_000
CREATE_WINDOW_MS = 86_400_000
CREATES = ("job_create", "lane_create")


class Response(NamedTuple):
    """A tool result and its metadata."""

    result: Fields
    fence: int | None
    replayed: bool


class Model(Retention):
    """Adds validation, authentication and request IDs to the tools. `now` is the server time in milliseconds."""

    def __init__(self, now: int) -> None:
        super().__init__(now)
        self.idempotency_records: dict[tuple[str, str], tuple[int, Any, Response]] = {}
        self.create_records: dict[tuple[str, str], tuple[int, Any, Response]] = {}  # only creates look at these

    def call(
        self,
        client_id: str,
        tool: str,
        arguments: Mapping[str, Any],
        *,
        request_id: str | None = None,
        fence: int | None = None,
        holder: str = "h",
        new_id: str = "",
    ) -> Response:
        """Return a tool's response, or raise `Rejected`. `new_id` is the job or lane in the queue's result."""
        fields = normalize_arguments(tool, arguments)
        if fields is None:
            raise Rejected("invalid_argument")
        require(client_id in self.principals and self.principals[client_id].live, "unauthenticated")
        self.client_id, self.principal, self.fence, self.new_id = client_id, self.principals[client_id], fence, new_id
        self.options = {"holder": holder} | ({"request_id": request_id} if request_id else {})
        call = ("", tool, fence, fields)
        if tool == "job_claim":
            call = (holder, tool, fence, {"lease_seconds": 300, **fields})
        key = (client_id, request_id or "")
        for records in (self.create_records if tool in CREATES else {}, self.idempotency_records):
            expires_at, original_call, original = records.get(key, (0, None, None))
            if original and tool != "lane_list" and self.now < expires_at:
                require(call == original_call, "request_id_reused")
                return self._replay(original)
        result = getattr(self, tool)(fields)
        new_fence = self.jobs[result["job_id"]].fence if result.get("claimed") else None
        response = Response(result, new_fence, "idempotent" in result)
        if request_id and tool not in ("lane_list", "job_complete") and result != {"claimed": False}:
            self.idempotency_records[key] = (self.now + IDEMPOTENCY_WINDOW_MS, call, response)
            if tool in CREATES:
                self.create_records[key] = (self.now + CREATE_WINDOW_MS, call, response)
        return response

    def call_method(
        self, client_id: str, operation: str, fields: Fields, *, fence: int | None = None, new_id: str = ""
    ) -> Fields:
        """Return the result of a client method, which also accepts delays and reasons, or raise `Rejected`."""
        require(client_id in self.principals and self.principals[client_id].live, "unauthenticated")
        self.client_id, self.principal, self.fence, self.new_id = client_id, self.principals[client_id], fence, new_id
        self.options = {"holder": "h"}
        response: Fields = getattr(self, operation)(fields)
        return response

    def _replay(self, original: Response) -> Response:
        result, fence, _ = original
        if "claimed" in result:
            job = self.jobs.get(result["job_id"])
            if not (job and job.is_running() and job.fence == fence and self.principal.covers(job.project)):
                return Response({"claimed": False}, None, True)
            result = result | {"lease_until": format_time(job.lease_until)}  # it may have been renewed
        return Response(result, fence, True)
