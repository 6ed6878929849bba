"""Authentication: map a bearer credential to a principal, and throttle failed attempts.

Redis checks a credential when this process first sees it, and the result is cached. The Lua script of every call checks
it again, so revocation is immediate and costs no extra round trip.

A `RequestContext` therefore only shows that the credential was valid recently. Code that responds without running a
script on the caller's behalf must call `RequestContext.verify` first.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Concatenate, Protocol

from cachetools import LRUCache, TTLCache, cached
from starlette.requests import Request

from shampoo_queue.client import AsyncShampoo
from shampoo_queue.contract import errors, tokens
from shampoo_queue.contract.tokens import TokenCredential
from shampoo_queue.operations.calls.caller import Caller, Operator
from shampoo_queue.operations.calls.request_ids import RequestIds
from shampoo_queue.operations.manage.controls import Controls
from shampoo_queue.server.budgets import Principal, RateLimiter
from shampoo_queue.server.metrics import Metrics
from shampoo_queue.server.redis_clients import Backend
from shampoo_queue.server.safe_logging import log
from shampoo_queue.storage import keys
from shampoo_queue.storage.codec import decode_text
from shampoo_queue.storage.protocol import Operation, ScriptCall
from shampoo_queue.transport.retry import advise_on_schema

_CACHE_SIZE = 10_000


@dataclass(frozen=True, slots=True)
class Identity:
    """The principal, profile and scopes that a credential was issued for. Only a JWT can have several scopes."""

    client_id: str
    profile: str
    scopes: tuple[str, ...]

    @property
    def principal(self) -> Principal:
        """The key under which the limits per principal apply."""
        return self.profile, self.client_id


@dataclass(frozen=True, slots=True)
class Role:
    """A principal's current privileges. ``all_projects`` means that it holds the ``*`` grant."""

    conductor: bool
    all_projects: bool


class Verifier(Protocol):
    """Validates credentials from an external issuer; see `jwt.JwtVerifier`."""

    issuer: str
    audience: str
    profile: str

    async def has_keys(self) -> bool:
        """Return whether the issuer's keys are available."""

    async def verify(self, credential: str) -> Identity | None:
        """Return the credential's identity, or None if it is invalid for any reason."""


@dataclass(slots=True)
class RequestContext:
    """Runs operations on behalf of one caller. ``token`` is None for JWTs and for trusted local callers."""

    identity: Identity
    token: TokenCredential | None
    caller: Caller
    queue: AsyncShampoo
    record_failure: Callable[[], None]
    wait_for_disconnect: Callable[[], Awaitable[object]] = asyncio.Future  # by default, waits forever
    counted: bool = False  # whether the rate limit has counted this request

    @property
    def token_id(self) -> str:
        """The public ID of the access token, or an empty string."""
        if self.token is None:
            return ""
        return self.token.token_id

    @property
    def operator(self) -> Operator:
        """The caller as an operator. Raises `Denied` without an access token."""
        if self.token is None:
            raise errors.Denied("operator actions require an access token")
        return Operator(self.token)

    @property
    def controls(self) -> Controls:
        """The operator controls, limited by the caller's role and grants."""
        return Controls(self.operator, self.identity.profile)

    def has_scope(self, scope: str) -> bool:
        """Return whether one of the credential's scopes includes ``scope``."""
        return any(scope in tokens.SCOPES[held] for held in self.identity.scopes)

    async def require_scope(self, scope: str, hint: str = "") -> None:
        """Raise `Denied` unless the credential has a scope. An invalid credential takes precedence."""
        if not self.has_scope(scope):
            await self.verify()
            held = " and ".join(self.identity.scopes)
            # Suggest the wider `tools` scope instead of `tools:read`. This check can run before we know which tool is
            # called, and that tool may need to write.
            if scope == "tools:read":
                hint = f"this needs a token with the tools scope, not {held}; tools:read can only read"
            raise errors.Denied(hint or f"this needs a token with the {scope} scope, not {held}")

    async def run[**P, T](
        self, op: Callable[Concatenate[Caller, P], Operation[T]], /, *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """Run an operation as the caller.

        If it fails before a script has checked the token, check the token now. An invalid token then raises
        `Unauthenticated` instead of the operation's error.
        """
        try:
            return await self.execute(op(self.caller, *args, **kwargs))
        except errors.InvalidArgument, errors.UnknownTool:
            await self.verify()
            raise
        except errors.Unavailable as error:
            if not error.outcome_unknown:  # for example, Redis is read-only or out of memory
                await self.verify_if_reachable()
            raise

    async def execute[T](self, operation: Operation[T]) -> T:
        """Run an operation in the caller's profile, counting authentication failures."""
        try:
            return await self.queue.execute(operation)
        except errors.Unauthenticated:
            self.record_failure()
            raise
        except errors.ConfigurationError as error:
            # The message may describe the deployment, so only the log gets it.
            _warn_once_per_minute(str(error))
            schema = self.queue.transport.handshake.schema
            if schema not in (0, keys.SCHEMA):
                problem = f"the profile uses schema {schema}; this server needs schema {keys.SCHEMA}"
                raise errors.Unavailable(f"{problem}: {advise_on_schema(schema)}") from None
            raise errors.Unavailable from None

    async def verify(self) -> Role:
        """Check the credential against Redis and return the principal's role.

        Raises:
            Unauthenticated: The token is wrong, expired or revoked, or the principal is disabled.
        """
        _, conductor, all_projects = await self.execute(self.caller.run_script("token_check", ""))
        return Role(decode_text(conductor) == "1", decode_text(all_projects) == "1")

    async def verify_if_reachable(self) -> None:
        """Check the credential like `verify`, but try only once and ignore an outage."""
        call = next(self.caller.run_script("token_check", ""))
        assert isinstance(call, ScriptCall)
        try:
            await self.queue.transport.once(call)
        except errors.Unauthenticated:
            self.record_failure()
            raise
        except errors.ShampooError:
            pass


class Authenticator:
    """Creates the `RequestContext` for a credential."""

    def __init__(self, backend: Backend, metrics: Metrics, verifier: Verifier | None, failed_per_minute: int) -> None:
        self.verifier = verifier
        self._backend = backend
        self._metrics = metrics
        self._failure_limiter = RateLimiter(failed_per_minute / 60, failed_per_minute)
        self._verified: LRUCache[TokenCredential | Identity, Identity] = LRUCache(_CACHE_SIZE)
        # One sequence per principal: a shared counter would reveal how many calls the others make.
        self._request_ids: LRUCache[Principal, RequestIds] = LRUCache(_CACHE_SIZE)

    async def identify_request(self, request: Request) -> RequestContext:
        """Identify the caller by the Authorization header, and record the token ID for the access log."""
        context = await self.identify(_read_bearer_credential(request), request.state.address)
        context.wait_for_disconnect = request.receive  # after the body, a disconnect is the only ASGI message
        request.state.token_id = context.token_id
        return context

    async def identify(self, credential: str, address: str = "") -> RequestContext:
        """Identify the caller who sent an access token or JWT from an IP address.

        Raises:
            Unauthenticated: The credential is missing or invalid.
            RateLimited: The same, after too many failures from this address. A valid credential never gets it.
            Unavailable: Redis or the JWT issuer's keys are unreachable.
        """
        token = tokens.read(credential)
        identity = None
        if token:
            identity = await self._look_up(token)
        elif self.verifier:
            identity = await self.verifier.verify(credential)
        if identity is None:
            self._metrics.auth_failures.inc()
        else:
            with suppress(errors.Unauthenticated):
                return await self._verify_once(identity, token)
        if not self._failure_limiter.allow(_build_failure_key(address, identity, token)):
            raise errors.RateLimited("too many failed attempts")
        raise errors.Unauthenticated

    async def restore(self, token: TokenCredential) -> RequestContext:
        """Return the context for the token digest stored in a session. Raises `Unauthenticated` if it is invalid."""
        identity = await self._look_up(token)
        if identity is None:
            raise errors.Unauthenticated
        return await self._verify_once(identity, token)

    async def _look_up(self, token: TokenCredential) -> Identity | None:
        identity = self._verified.get(token)
        if identity:
            return identity
        record = await self._backend.send_command("GET", keys.build_key(keys.GLOBAL_PROFILE, "token", token.token_id))
        scope, _, rest = decode_text(record or b"").partition(" ")
        profile, _, client_id = rest.partition(" ")
        if scope not in tokens.SCOPES or not keys.PROFILE.fullmatch(profile):
            return None
        return Identity(client_id, profile, (scope,))

    async def _verify_once(self, identity: Identity, token: TokenCredential | None) -> RequestContext:
        context = self.create_context(identity, token)
        key = token or identity
        if key not in self._verified:
            await context.verify()
            self._verified[key] = identity
        return context

    def create_context(self, identity: Identity, token: TokenCredential | None) -> RequestContext:
        """Return the context for an identity. Without a token, the identity is trusted."""
        principal = identity.principal
        if principal not in self._request_ids:
            self._request_ids[principal] = RequestIds()
        # Use an empty holder instead of this process's name. The holder is part of a claim's digest, which must match
        # when a retry arrives at another server process.
        caller = Caller(token or identity.client_id, "", self._request_ids[principal], principal=identity.client_id)
        record_failure = partial(self._record_failure, token or identity)
        return RequestContext(identity, token, caller, self._backend.get_queue(identity.profile), record_failure)

    def _record_failure(self, key: TokenCredential | Identity) -> None:
        self._metrics.auth_failures.inc()
        self._verified.pop(key, None)


def _read_bearer_credential(request: Request) -> str:
    headers = request.headers.getlist("authorization")
    if len(headers) != 1:  # a repeated header is ambiguous: a proxy might have checked the other one
        return ""
    scheme, _, credential = headers[0].partition(" ")
    if scheme.lower() != "bearer":
        return ""
    return credential.strip(" ")


def _build_failure_key(address: str, identity: Identity | None, token: TokenCredential | None) -> str:
    """Return the key under which a failed attempt is rate-limited.

    A known credential, such as a revoked token, has its own key. Failures by others at the same address then cannot
    turn its 401 into a 429.
    """
    if identity is None:
        return address
    if token:
        return f"{address} token {token.token_id}"
    return f"{address} principal {identity.client_id}"


@cached(TTLCache(maxsize=256, ttl=60))
def _warn_once_per_minute(message: str) -> None:
    log.warning("%s", message)
