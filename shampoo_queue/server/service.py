"""Tool calls as all interfaces share them: scope checks, rate limits, long polling and instrumentation."""

import asyncio
from collections.abc import Awaitable, Callable, Hashable, Sequence
from contextlib import nullcontext, suppress
from dataclasses import dataclass, field
from typing import Any, Self

from starlette.requests import Request

from shampoo_queue.client import AsyncShampoo
from shampoo_queue.client.environment import Environment
from shampoo_queue.contract import BY_NAME, ToolReply, ToolResult, validate_arguments
from shampoo_queue.contract.errors import CallError, InvalidArgument, RateLimited, Unavailable
from shampoo_queue.operations.batches import watch_batch
from shampoo_queue.operations.calls.remote import APPEND_LOG, IDENTIFY, AnyOperation, RemoteOperation, find_all
from shampoo_queue.operations.jobs.leases import CLAIM
from shampoo_queue.operations.jobs.logs import watch_log
from shampoo_queue.operations.jobs.waiting import (
    add_poll_jitter,
    new_waiter,
    unregister_waiter,
    wait_for_wakeup,
    watch_job,
)
from shampoo_queue.operations.tools import call_tool, to_tool_result
from shampoo_queue.server.auth import Authenticator, RequestContext, Verifier
from shampoo_queue.server.budgets import SMALL_BODY_BYTES, Capacity, RateLimiter
from shampoo_queue.server.metrics import Interface, Metrics
from shampoo_queue.server.redis_clients import Backend
from shampoo_queue.server.safe_logging import report_internal_error
from shampoo_queue.server.sign_in_link import SignInLink
from shampoo_queue.storage import keys
from shampoo_queue.storage.codec import decode_text
from shampoo_queue.util.clock import now
from shampoo_queue.util.trace import background, span

_DECLINED_PAUSE_SECONDS = 1.0
_DECLINED_CHECK_SECONDS = 0.01
_MIN_PUBLIC_BURST = 20  # enough for a page and its static files
_OPTIONAL_AUTH_SECONDS = 1.0
# Name prefixes of the operations that a remote worker calls even while it is idle. They start no trace of their own.
_WORKER_OPERATIONS = ("worker.", "waiter.", "schedule.fire.", "grant.")
# For each tool that has `wait_seconds`: the operation that does the waiting, and which of the tool's arguments it gets.
_WATCHES: dict[str, tuple[AnyOperation, tuple[str, ...]]] = {
    "batch_get": (watch_batch, ("batch_id",)),
    "job_get": (watch_job, ("job_id",)),
    "job_log": (watch_log, ("job_id", "cursor")),
}


@dataclass(frozen=True, kw_only=True)
class ServerConfig:
    """A server's settings. ``shampoo serve --help`` describes those that are command-line options."""

    host: str = "127.0.0.1"
    port: int = 8080
    tls_cert: str | None = None
    tls_key: str | None = None
    behind_proxy: bool = False
    # The addresses or networks of the proxies to trust if `behind_proxy` is set. If empty, only loopback is trusted.
    trusted_proxies: Sequence[str] = ()
    root_path: str = ""  # such as "/queue", without a trailing slash
    hosts: Sequence[str] = ()  # allowed Host names, besides loopback and `host`; "*" allows any
    origins: Sequence[str] = ()
    extensions: bool = False
    open_metrics: bool = False
    verifier: Verifier | None = None
    sign_in_link: SignInLink | None = None
    failed_per_minute: int = 60
    calls_per_second: float | None = None
    anonymous_per_second: float = 50  # for all callers without a valid credential together
    # The limit on concurrent requests. Uploads and long polls do not count while they wait.
    concurrency: int = 1_000
    max_long_polls: int = 1_000  # each occupies a Redis connection
    grace_seconds: float = 20.0
    retry_seconds: float = 5.0  # how long a call is retried while Redis is unavailable
    environment: Environment = field(default_factory=Environment)  # client settings, such as the durability of writes


class ToolService:
    """The state of one server process, connected to the Redis at ``url``. Use it as an async context manager."""

    def __init__(self, url: str, config: ServerConfig) -> None:
        self.config = config
        self.metrics = Metrics()
        self.backend = Backend(url, config.environment, config.retry_seconds)
        self.auth = Authenticator(self.backend, self.metrics, config.verifier, config.failed_per_minute)
        self.draining = asyncio.Event()
        self.open_requests = 0  # HTTP requests that a graceful shutdown waits for
        self.long_polls = asyncio.Semaphore(config.max_long_polls)
        self.capacity = Capacity(config.concurrency)
        self._call_limiter = None
        public_per_second = config.anonymous_per_second
        if config.calls_per_second:
            self._call_limiter = RateLimiter(config.calls_per_second, config.calls_per_second)
            public_per_second = min(public_per_second, config.calls_per_second)
        self._public_limiter = RateLimiter(public_per_second, max(_MIN_PUBLIC_BURST, public_per_second))

    async def __aenter__(self) -> Self:
        try:
            await self.backend.transport.start()
        except BaseException:
            await self.backend.close()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.backend.close()

    async def list_queues(self) -> dict[str, AsyncShampoo]:
        """Return a client for each profile that a credential can name, or else for the server's own."""
        members = await self.backend.send_command("SMEMBERS", keys.build_key(keys.GLOBAL_PROFILE, "profiles"))
        profiles = {name for name in map(decode_text, members) if keys.PROFILE.fullmatch(name)}
        if self.auth.verifier:
            profiles.add(self.auth.verifier.profile)
        # Use the server's own profile only as a last resort. It may just be the default name, which an ACL may not let
        # our Redis user read.
        if not profiles:
            profiles.add(self.config.environment.profile)
        return {profile: self.backend.get_queue(profile) for profile in sorted(profiles)}

    async def admit(self, request: Request, scope: str | None, hint: str = "") -> RequestContext:
        """Check a request's bearer credential and its scope before the body is read, and admit the request.

        The caller must then use `call` or `limit_rate`. The rate limit depends on the tool, which may be in the body.

        Raises:
            CallError: `Unauthenticated`, `Denied` with the ``hint``, `RateLimited` or `Unavailable`.
        """
        context = await self.auth.identify_request(request)
        request.state.ticket.admit(context.identity.principal)
        if scope:
            await context.require_scope(scope, hint)
        is_large = int(request.headers.get("content-length", 0)) > SMALL_BODY_BYTES
        if is_large or "transfer-encoding" in request.headers:
            # Check the token in Redis before reading a possibly large body. A cached token may have been revoked.
            await context.verify()
        if is_large:
            await self.limit_rate(context)
        return context

    async def admit_public(
        self, request: Request, identify: Callable[[Request], Awaitable[RequestContext]], cost: int = 1
    ) -> None:
        """Admit a request for something that needs no credential. Raises `RateLimited` or `Unavailable`.

        If ``identify`` finds a valid credential anyway, its principal has a budget apart from the anonymous one. An
        expensive page counts as ``cost`` requests.
        """
        principal = None
        if "authorization" in request.headers or "cookie" in request.headers:
            # If identification fails or is slow, treat the caller as anonymous. Public routes must work without Redis.
            with suppress(CallError, TimeoutError):
                async with asyncio.timeout(_OPTIONAL_AUTH_SECONDS):
                    principal = (await identify(request)).identity.principal
        self.limit_public_rate(principal, cost)
        if principal:
            request.state.ticket.admit(principal)

    def limit_public_rate(self, budget: Hashable, cost: int = 1) -> None:
        """Count a request that needs no credential against a budget. Raises `RateLimited`."""
        if not self._public_limiter.allow(budget, cost):
            raise RateLimited("too many requests for public resources")

    async def limit_rate(self, context: RequestContext, tool: str = "") -> None:
        """Count a request against its principal's rate limit, unless it was counted already. Raises `RateLimited`."""
        if self._call_limiter is None or context.counted:
            return
        context.counted = True
        # Renewals, identification and log appends each have their own bucket. A worker's other calls then cannot block
        # its lease renewals, and a job with much output cannot block those other calls.
        bucket = tool if tool in ("job_renew", IDENTIFY, APPEND_LOG) else ""
        if not self._call_limiter.allow((context.identity.principal, bucket)):
            # Check the token first, so that an invalid token gets `Unauthenticated` instead of `RateLimited`.
            await context.verify()
            raise RateLimited("too many calls by this principal")

    async def check_caller(self, context: RequestContext) -> None:
        """Check the token and the rate limit for a request that calls no tool. Their errors precede any other."""
        await context.verify()
        await self.limit_rate(context)

    async def call(
        self,
        context: RequestContext,
        tool: str,
        arguments: Any,
        *,
        interface: Interface,
        wait_seconds: float = 0.0,
        operation: RemoteOperation | None = None,
        **options: Any,
    ) -> Any:
        """Call a tool, whose name and arguments are not yet validated, and return its result.

        Args:
            interface: Where the call came from. The dashboard requires ``ops:write`` instead of a tools scope.
            wait_seconds: How long ``job_claim`` may wait for work.
            operation: An allowlisted operation to run in the tool's place.
            **options: ``request_id``, ``fence`` and ``holder``.

        Raises:
            CallError: In order of precedence: `Unauthenticated`, `Denied` for an insufficient scope, `RateLimited`,
                then the tool's own errors.
        """
        started_at = now()
        code = "ok"
        label = _metric_label(tool, operation)
        profile = context.identity.profile
        is_worker_call = operation is not None and operation.name.startswith(_WORKER_OPERATIONS)
        try:
            with (
                self.metrics.in_flight.track_inprogress(),
                background() if is_worker_call else nullcontext(),
                span(f"shampoo.call {label}", interface=interface, profile=profile, token=context.token_id),
            ):
                await context.require_scope("ops:write" if interface == "ui" else get_scope(tool))
                await self.limit_rate(context, APPEND_LOG if label == APPEND_LOG else tool)
                if operation:
                    return await self._run_operation(context, operation.function, arguments)
                if wait_seconds and tool == "job_claim":
                    return await self._claim_until(context, arguments, options, started_at + wait_seconds)
                if tool in _WATCHES and isinstance(arguments, dict) and arguments.get("wait_seconds"):
                    # If the arguments are invalid, skip the wait. `call_tool` below reports the error.
                    with suppress(InvalidArgument):
                        validate_arguments(BY_NAME[tool], arguments)
                        watch, names = _WATCHES[tool]
                        watched = {name: arguments.get(name) for name in names}
                        await self._wait(context, watch, arguments["wait_seconds"], **watched)
                        arguments = arguments | {"wait_seconds": 0}
                return await context.run(call_tool, tool, arguments, **options)
        except CallError as error:
            code = error.code
            raise
        except Exception as error:
            code = "internal"
            raise report_internal_error(error) from None
        except asyncio.CancelledError:
            code = "cancelled"
            raise
        finally:
            self.metrics.record_call(label, interface, code, now() - started_at)

    async def _run_operation(self, context: RequestContext, operation: AnyOperation, arguments: dict[str, Any]) -> Any:
        if "timeout" in arguments:
            result = await self._wait(context, operation, **arguments)
            if result is None:
                raise Unavailable("the server is shutting down")
        else:
            result = await context.run(operation, **arguments)
        # A `ToolReply` proves that a script has accepted the token. Without one, the operation may have run no script,
        # so check here that the token is still valid.
        if not find_all(result, ToolReply):
            await context.verify_if_reachable()
        return result

    async def _claim_until(self, context: RequestContext, arguments: Any, options: Any, deadline: float) -> ToolResult:
        """Alternate between claiming and waiting until a job is claimed or the deadline passes.

        The client's ``claim_wait`` does not fit here: it would ignore the caller's idempotency key, and could lease a
        job to a caller who has disconnected.
        """
        waiter = new_waiter()
        while True:
            claim = await context.run(CLAIM.run, arguments, extra={"waiter": waiter}, **options)
            if claim:
                break
            seconds = min(add_poll_jitter(claim.meta.poll_seconds), deadline - now())
            woken = False
            if seconds > 0:
                woken = await self._wait(context, wait_for_wakeup, seconds, waiter=waiter)
            if woken is None or (not woken and now() >= deadline):
                await context.run(unregister_waiter, waiter)
                break
        return to_tool_result(claim)

    async def _wait(self, context: RequestContext, operation: AnyOperation, timeout: float, **arguments: Any) -> Any:
        """Run an operation that waits but claims nothing. Return None after a disconnect or at shutdown."""

        async def poll() -> Any:
            if self.long_polls.locked():  # no Redis connection to spare, so pause and then check once
                await asyncio.sleep(min(timeout, _DECLINED_PAUSE_SECONDS))
                return await context.run(operation, timeout=_DECLINED_CHECK_SECONDS, **arguments)
            async with self.long_polls:
                return await context.run(operation, timeout=timeout, **arguments)

        tasks = [asyncio.ensure_future(each) for each in (poll(), self.draining.wait(), context.wait_for_disconnect())]
        try:
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
        if tasks[0].cancelled():
            return None
        return tasks[0].result()


def get_scope(tool: str) -> str:
    """Return the scope that a tool requires. An unknown name requires the widest."""
    if tool in BY_NAME and not BY_NAME[tool].writes:
        return "tools:read"
    return "tools"


def _metric_label(tool: str, operation: RemoteOperation | None) -> str:
    if operation:
        return operation.name
    if tool in BY_NAME:
        return tool
    # Give all unknown tool names one label. Otherwise each name that a caller made up would add a time series.
    return "other"
