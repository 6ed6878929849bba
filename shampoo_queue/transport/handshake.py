"""What a client asks a server when it connects, and which answers it rejects or warns about."""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from redis.exceptions import MovedError, NoPermissionError, ResponseError

from shampoo_queue.contract.errors import ACL_ADVICE, EngineError, MismatchError, advise_on_setting
from shampoo_queue.contract.text import INVALID_ID
from shampoo_queue.storage import keys
from shampoo_queue.storage.codec import decode_hash, decode_int, decode_server
from shampoo_queue.storage.protocol import Command
from shampoo_queue.transport.durability import DurabilityCheck
from shampoo_queue.transport.retry import advise_on_schema, is_rejection
from shampoo_queue.transport.route import Route, warn_once


@dataclass
class Handshake:
    """The checks of one profile's server. The transport sends the commands, and passes their replies to `check`.

    Attributes:
        schema: The profile's schema number, even if `check` has rejected it. It is 0 for a new profile.
        warnings: The unsafe settings that the latest successful `check` found.
    """

    profile: str
    durability: DurabilityCheck | None
    accepted_schemas: tuple[int, ...] = (0, keys.SCHEMA)
    schema: int = 0
    warnings: list[str] = field(default_factory=list)

    def list_commands(self) -> list[Command]:
        """Return the commands to send, in one pipeline."""
        commands: list[tuple[str, ...]] = [
            ("INFO",),
            ("HELLO",),
            ("CONFIG", "GET", "maxmemory-policy", "save", "replica-read-only"),
            ("HMGET", keys.build_key(self.profile, "profile"), "schema"),
            # An ACL that lacks a family of keys would stop a script halfway, and Redis does not roll back.
            ("EXISTS", *_list_sample_keys(self.profile)),
        ]
        if self.durability:
            commands += self.durability.probes
        return [Command(arguments) for arguments in commands]

    def check(self, route: Route, replies: Sequence[Any]) -> None:
        """Log the warnings about a server, or raise if it is unsuitable or a reply is a transient error."""
        info, hello, config, schema, samples, *probe_replies = replies
        for reply in replies:
            # Tolerate error replies, because any of these commands may be denied. The exception is a transient error
            # from INFO: that command has no key, so the error concerns the whole server.
            tolerated = is_rejection(reply) if reply is info else isinstance(reply, ResponseError)
            if isinstance(reply, Exception) and not tolerated:
                raise reply
        info = decode_server(info, hello)
        if isinstance(schema, MovedError) and not route.in_cluster:
            raise MismatchError(f"{route.name} is a node of a cluster: use the scheme redis+cluster://")
        if "sentinel_masters" in info:
            raise MismatchError(f"{route.name} is a sentinel: use redis+sentinel://HOST:PORT/SERVICE")
        warnings = check_server(route.name, info, decode_hash(config))
        self._check_schema(route.name, schema)
        if isinstance(schema, list) and isinstance(samples, NoPermissionError):
            raise EngineError(f"{route.name}: the Redis user may not use all of the profile's keys; {ACL_ADVICE}")
        if self.durability:
            warnings += self.durability.check_server(route.name, info, probe_replies)
        self.warnings[:] = warnings  # in place, because `Shampoo.warnings` is this list
        for warning in warnings:
            warn_once(warning)

    def _check_schema(self, name: str, reply: Any) -> None:
        self.schema = decode_int(reply[0]) if isinstance(reply, list) else 0
        if self.schema not in self.accepted_schemas:
            raise EngineError(
                f"{name}: profile {self.profile} has schema {self.schema}, but this version of shampoo_queue "
                f"supports only schema {keys.SCHEMA}: {advise_on_schema(self.schema, self.profile)}"
            )


def _list_sample_keys(profile: str) -> list[str]:
    """Return a key of each family that every role may read."""
    families = [key for key in keys.KEYS if key.name in keys.CLIENT_KEYS or key.name in keys.POLICY_KEYS]
    return [keys.prefix(profile) + key.name + f":{INVALID_ID}" * len(key.parts) for key in families]


def check_server(name: str, info: Mapping[str, str], settings: Mapping[str, str]) -> list[str]:
    """Return warnings about unsafe settings, or raise `EngineError` if the server is too old.

    ``info`` comes from `decode_server`. ``settings`` is the reply to CONFIG GET, and empty if that was denied.
    """
    product = "Redis"
    version = info.get("redis_version", "")
    minimum = (7, 0)
    if "valkey_version" in info:
        product = "Valkey"
        version = info["valkey_version"]
        minimum = (8, 0)
    if version and tuple(int(part) for part in re.findall(r"\d+", version)[:2]) < minimum:
        raise EngineError(f"{name} is {product} {version}, too old: Redis 7.0 or Valkey 8 is needed")
    warnings = []
    policy = info.get("maxmemory_policy") or settings.get("maxmemory-policy")
    if not policy:
        warnings.append(
            f"cannot check the eviction policy of {name}, because neither INFO nor CONFIG GET reveals it: "
            "make sure that maxmemory-policy is noeviction, or jobs can vanish"
        )
    elif policy != "noeviction":
        warnings.append(
            f"{name} evicts keys when memory is full (maxmemory-policy {policy}), so jobs can vanish: "
            + advise_on_setting("maxmemory-policy noeviction")
        )
    if info.get("aof_enabled") == "0" and settings.get("save") == "":
        warnings.append(
            f"{name} keeps nothing on disk, so a restart loses every job: {advise_on_setting('appendonly yes')}"
        )
    return warnings + _check_replicas(name, info, settings)


def _check_replicas(name: str, info: Mapping[str, str], settings: Mapping[str, str]) -> list[str]:
    """Return warnings if the server is a replica, or if its settings let replicas accept writes."""
    warnings = []
    is_replica = info.get("role") in ("slave", "replica")
    # Warn on a primary too. Its replicas probably have the same settings, and a failover makes it a replica itself.
    uses_replication = is_replica or decode_int(info.get("connected_slaves")) > 0
    # Do not warn in a cluster, where a replica redirects writes to its primary whatever the setting is.
    in_cluster = info.get("cluster_enabled") == "1"
    allows_replica_writes = settings.get("replica-read-only") == "no" and not in_cluster
    if uses_replication and allows_replica_writes:
        warnings.append(
            f"{name} has 'replica-read-only no', so a replica can accept jobs that never reach the primary: "
            f"on every server, {advise_on_setting('replica-read-only yes')}"
        )
    if is_replica:
        warnings.append(f"{name} is a replica: connect to its primary, or through Sentinel")
    return warnings
