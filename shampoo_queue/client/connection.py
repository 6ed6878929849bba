"""`Shampoo` and `AsyncShampoo`: connection options and lifecycle."""

import getpass
from collections.abc import Callable
from functools import cached_property
from importlib.util import find_spec
from types import EllipsisType
from typing import TYPE_CHECKING, Any, Self, cast

from shampoo_queue.client.binding import Async, Blocking, Method
from shampoo_queue.client.clients import AsyncClient, Client
from shampoo_queue.client.environment import DEFAULT_NAME, REMOTE_SCHEMES, Environment, read_url
from shampoo_queue.client.fallback import warn_if_unattended
from shampoo_queue.client.isolation import MEMORY_URL, refuse_real_queue
from shampoo_queue.client.setup import DefaultPrincipal
from shampoo_queue.contract import limit, safe_name
from shampoo_queue.contract.errors import (
    ConfigurationError,
    EngineError,
    InvalidArgument,
    Unavailable,
)
from shampoo_queue.contract.option_types import to_seconds
from shampoo_queue.operations.calls.arguments import is_number
from shampoo_queue.operations.calls.caller import Caller, Operator
from shampoo_queue.operations.calls.enqueue_hooks import EnqueueHook, EnqueueHooks
from shampoo_queue.operations.calls.remote import IDENTIFY
from shampoo_queue.operations.manage.registry import RegistryOperations
from shampoo_queue.operations.queries.history import events_after
from shampoo_queue.storage import keys
from shampoo_queue.storage.protocol import Operation, RemoteCall
from shampoo_queue.transport.async_io import AsyncTransport
from shampoo_queue.transport.base import Transport, run_blocking
from shampoo_queue.transport.durability import DurabilityLevel, defer_not_durable
from shampoo_queue.transport.executor import RedisTransport
from shampoo_queue.transport.rollback import Rollback
from shampoo_queue.transport.sync_io import SyncTransport

if TYPE_CHECKING:
    from shampoo_queue.client.operators import AsyncOps, AsyncRegistry, Ops, Registry  # noqa: F401

# The highest allowed `retry_seconds`. It must stay below 60, because the server forgets a generated request ID after 60
# seconds, and a later retry could apply a write twice.
MAX_RETRY_SECONDS = 45


class Connection[ClientT, RegistryT, OpsT]:
    """What `Shampoo` and `AsyncShampoo` have in common."""

    transport: RedisTransport
    _transport: Transport
    _transport_type: Callable[..., RedisTransport]
    _client_type: Callable[..., ClientT]
    execute: Callable[..., Any]

    def __init__(self, target: Any, environment: Environment, *, waits_for_restart: bool = False) -> None:
        profile = environment.profile
        if not isinstance(profile, str) or not keys.PROFILE.fullmatch(profile):
            raise ConfigurationError(f"profile {safe_name(profile)} must match {keys.PROFILE.pattern}")
        retry_seconds = check_retry_seconds(environment.retry_seconds)
        self.profile = profile
        self.principal = DEFAULT_NAME if environment.principal is None else environment.principal
        self.project = DEFAULT_NAME if environment.project is None else environment.project
        self.operator = self._identity = Operator(environment.operator or _login_name())
        self.retry_seconds = retry_seconds
        self.enqueue_hooks = EnqueueHooks()
        level = DurabilityLevel.parse(environment.durability, environment.durability_seconds)
        self._environment = environment
        self._waits_for_restart = waits_for_restart
        is_url_explicit = isinstance(target, str)
        if target is None:
            warn_if_unattended()
            target = read_url()
        self._target_url = target if isinstance(target, str) else MEMORY_URL  # a client's route is known only below
        refuse_real_queue(self._target_url)
        self.remote = _is_remote(target)
        self._needs_identity = self.remote
        self.warnings: list[str] = []
        self.rollbacks: list[Rollback] = []
        if self.remote:
            self._transport = self._create_http_transport(target)
            self.principal = environment.principal or ""  # `_identify` replaces this with the token's principal
        else:
            self._transport = self.transport = self._transport_type(target, profile, retry_seconds, level)
            self.warnings = self.transport.handshake.warnings
            self.rollbacks = self.transport.rollbacks
            self.default_principal = DefaultPrincipal(
                self.transport,
                RegistryOperations(self.operator, profile),
                self.principal,
                self.project,
                is_named=environment.principal is not None,
                shows_url=is_url_explicit,
            )
        self.url = self._transport.url
        self.in_memory = not self.remote and self.transport.route.in_memory
        if not (self.in_memory or isinstance(target, str)):
            self._target_url = self.url
        if isinstance(self, Blocking):
            run_blocking(self._start())

    def _create_http_transport(self, url: str) -> Transport:
        if not find_spec("httpx2"):
            raise ConfigurationError("an HTTP URL needs an extra: pip install 'shampoo_queue[http]'")
        if self._environment.durability != "memory":
            raise ConfigurationError("over HTTP, the server decides durability: use `shampoo serve --durability`")
        from shampoo_queue.transport.http import AsyncHttpTransport, SyncHttpTransport

        if isinstance(self, Async):
            return AsyncHttpTransport(url, self._environment.token, self.retry_seconds)
        return SyncHttpTransport(url, self._environment.token, self.retry_seconds)

    async def _start(self) -> None:
        try:
            if self.remote:
                await self._transport.run(self._identify())
            else:
                await self.transport.start(self._waits_for_restart)
        except BaseException:
            await self._transport.close()
            raise

    def _identify(self) -> Operation[None]:
        """Adopt the token's principal and profile."""
        try:
            identity = yield RemoteCall(IDENTIFY)
        except (Unavailable, InvalidArgument) as error:
            # Do not blame the HTTP server in the message. It may be up, and reporting that its Redis is down.
            description = f"cannot reach the queue through {self.url}: {error.message.partition(': ')[2]}"
            if isinstance(error, InvalidArgument):
                raise EngineError(description) from None
            error.add_note(description)
            raise
        principal = identity["principal"]
        profile = identity["profile"]
        if self.principal not in ("", principal) or self.profile not in (DEFAULT_NAME, profile):
            raise ConfigurationError(f"the token is for {safe_name(principal)} in profile {profile}: do not set others")
        self.principal = principal
        self.profile = profile
        self._needs_identity = False

    @classmethod
    def connect(
        cls,
        target: Any = None,
        *,
        token: str | None = None,
        profile: str | None = None,
        principal: str | None = None,
        project: str | None = None,
        operator: str | None = None,
        retry_seconds: float | None = None,
        durability: str | None = None,
        durability_seconds: float | None = None,
    ) -> Self:
        """Open one profile of a queue.

        `Shampoo` connects and checks the server immediately. `AsyncShampoo` does so on `async with` or at the first
        call, so this method is never awaited. Omitted arguments come from the same `SHAMPOO_*` variables as in the CLI.

        Args:
            target: A URL, or an existing redis-py client (from `redis.asyncio` for `AsyncShampoo`). Defaults to
                the URL in the environment, or else the embedded server.
            token: The access token or JWT for the `https://` URL of a `shampoo serve`. Defaults to SHAMPOO_TOKEN,
                or the content of SHAMPOO_TOKEN_FILE, which may change while the client is in use.
                `registry`, `ops` and `history` need Redis access, and raise `ConfigurationError` over HTTP.
            profile: The namespace to use. Profiles on the same server share no jobs or principals. Defaults to
                SHAMPOO_PROFILE, or else `default`.
            principal: The principal that `client()` acts as. Defaults to SHAMPOO_PRINCIPAL, or else `default`.
            project: The default project. Defaults to SHAMPOO_PROJECT, or else `default`.
            operator: The name recorded in the history for `registry` and `ops` calls. Defaults to the login name.
            retry_seconds: How long to retry while the server is unreachable, from 0 to 45, by default 10. Retries reuse
                the request ID, so a write is applied at most once. Unless it is 0, it also limits the wait for a silent
                server.
            durability: When a write is acknowledged: once it is in the server's `memory`, `fsynced` to its disk, or
                `replicated:N` to N replicas. Defaults to SHAMPOO_DURABILITY, or else `memory`.
            durability_seconds: How long to wait for that level. After this time the call raises `NotDurable`. The
                write has then been applied, but a crash or failover can undo it. Defaults to
                SHAMPOO_DURABILITY_SECONDS, or else 3.

        Raises:
            ConfigurationError: The URL or an option is invalid.
            Unavailable: The server is unreachable, as on any later call.
            EngineError: The server rejects the credentials or is not supported.
            Unauthenticated: The token is invalid.

        Examples:
            >>> from shampoo_queue import Shampoo
            >>> with Shampoo.connect(project="shop") as queue:
            ...     client = queue.client()
            ...     client.enqueue(kind="email", payload="Hello").state
            'queued'
        """
        if token is not None and not _is_remote(read_url() if target is None else target):
            raise ConfigurationError("a token needs the https:// URL of a `shampoo serve`")
        names = {"profile": profile, "principal": principal, "project": project, "operator": operator, "token": token}
        environment = Environment.read(
            durability=durability, durability_seconds=durability_seconds, retry_seconds=retry_seconds, **names
        )
        return cls(target, environment)

    def client(self, principal: str | EllipsisType = ..., *, holder: str | None = None) -> ClientT:
        """Return a `Client` that calls the tools as one principal.

        Args:
            principal: The principal. The server checks it on every call, not here. Defaults to `principal`. If none
                is configured, the first call on `embedded://` or `memory://` registers it, with access to all jobs.
                On another server, it is registered as by `shampoo init` if the profile has no principal at all.
            holder: The name of this process in the history. Defaults to SHAMPOO_HOLDER, or else `host/pid`.
        """
        if holder is None:
            holder = self._environment.holder
        # `principal` defaults to `...` instead of None. An application that passes a missing user ID as None must not
        # get the default principal.
        caller = Caller(self.principal if principal is ... else principal, holder, remote=self.remote)
        caller.location = self.url if self.remote else f"profile {self.profile} on {self.url}"
        caller.enqueue_hooks = self.enqueue_hooks
        if principal is not ...:
            caller.project = self._environment.project
            return self._client_type(caller, self.execute)
        caller.project = self.project
        if not self.remote:
            # A token with a Redis connection suggests that the user forgot to set the URL. Raise, instead of ignoring
            # the token and acting with the rights of the default principal.
            if self._environment.token and self._environment.principal is None and not self.in_memory:
                raise ConfigurationError("a token needs the https:// URL of a `shampoo serve`: set SHAMPOO_URL to it")
            caller.with_setup = self.default_principal.wrap
        return self._client_type(caller, self.execute)

    def on_enqueue[Hook: EnqueueHook](self, hook: Hook) -> Hook:
        """Register `hook()` for the jobs that this connection's clients create. See `App.on_enqueue`."""
        return self.enqueue_hooks.add(hook)

    @cached_property
    def registry(self) -> RegistryT:
        """The [`Registry`][] of principals, tokens, quorums and tasks."""
        from shampoo_queue.client.operators import AsyncRegistry, Registry

        registry_type = AsyncRegistry if isinstance(self, Async) else Registry
        return cast(RegistryT, registry_type(self.operator, self.profile, self._execute_fully))

    @cached_property
    def ops(self) -> OpsT:
        """[`Ops`][], the queries and controls for operators."""
        from shampoo_queue.client.operators import AsyncOps, Ops

        ops_type = AsyncOps if isinstance(self, Async) else Ops
        return cast(OpsT, ops_type(self.operator, self.profile, self._execute_fully))

    history = Method(events_after)

    def _execute_fully(self, operation: Operation[Any]) -> Any:
        """Run every step of an operation before reporting a durability timeout."""
        return self.execute(defer_not_durable(operation))


class Shampoo(Connection[Client, "Registry", "Ops"], Blocking):
    """One profile of a queue. Open it with `connect`, and close it with `close` or use it as a context manager.

    Threads may share it, and a forked child opens its own sockets.

    Attributes:
        url: The server's URL, without secrets.
        profile: The name of the profile.
        principal: The principal that `client()` acts as by default.
        project: The default project.
        operator: The identity recorded in the history for `registry` and `ops` calls.
        retry_seconds: How long a call is retried while the server is unreachable.
        remote: Whether calls go to `shampoo serve` over HTTP. The token then determines the principal and profile.
        in_memory: Whether the queue runs on fakeredis, inside this process.
        warnings: Unsafe server settings detected while connecting.
        rollbacks: Losses of acknowledged writes detected after a reconnect, typically caused by a failover.
        transport: The low-level transport to Redis. A remote connection has none.
    """

    _transport_type = SyncTransport
    _client_type = Client

    def execute[T](self, operation: Operation[T]) -> T:
        """Run a low-level operation from `shampoo_queue.operations` and return its result."""
        refuse_real_queue(self._target_url)
        return run_blocking(self._transport.run(operation))

    def close(self) -> None:
        """Close the sockets. An embedded server started by this process stops with its last connection here."""
        run_blocking(self._transport.close())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc_info: object) -> None:
        self.close()


class AsyncShampoo(Connection[AsyncClient, "AsyncRegistry", "AsyncOps"], Async):
    """`Shampoo` for asyncio. It connects lazily, once per event loop."""

    _transport_type = AsyncTransport
    _client_type = AsyncClient
    transport: AsyncTransport

    async def execute[T](self, operation: Operation[T]) -> T:
        """Run a low-level operation from `shampoo_queue.operations` and return its result."""
        refuse_real_queue(self._target_url)
        if self._needs_identity:
            await self._transport.run(self._identify())
        return await self._transport.run(operation)

    async def close(self) -> None:
        """Close the sockets. An embedded server started by this process stops with its last connection here."""
        await self._transport.close()

    async def __aenter__(self) -> Self:
        await self._start()
        return self

    async def __aexit__(self, *exc_info: object) -> None:
        await self.close()


def _is_remote(target: object) -> bool:
    return isinstance(target, str) and target.lower().startswith(REMOTE_SCHEMES)


def _login_name() -> str:
    try:
        return getpass.getuser()[: limit("project")] or "operator"
    except OSError:  # Containers often run under a UID without a passwd entry.
        return "operator"


def check_retry_seconds(value: object) -> float:
    """Return the value of ``retry_seconds``, or raise `ConfigurationError`."""
    seconds = to_seconds(value)
    if not (is_number(seconds) and 0 <= seconds <= MAX_RETRY_SECONDS):
        raise ConfigurationError(f"retry_seconds must be from 0 to {MAX_RETRY_SECONDS}")
    return seconds
