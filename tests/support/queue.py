"""A profile under test, with access to its raw keys and a fake server clock."""

import itertools
import os
import shutil
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from redis.cluster import key_slot  # type: ignore[attr-defined]

from shampoo_queue import Client, Shampoo
from shampoo_queue.storage.keys import build_key, prefix
from shampoo_queue.storage.protocol import Command, ScriptCall, run_step
from shampoo_queue.transport import scripts
from tests.support import audit

_numbers = itertools.count(1)
_clock_folders: list[Path] = []


def copy_scripts_with_clock(folder: Path) -> None:
    """Copy the scripts with a clock that reads the key ``test-clock`` of the profile instead of the server's time."""
    shutil.copytree(scripts.folder(), folder, dirs_exist_ok=True)
    clock = "return { now = function(prefix) return tonumber(redis.call('GET', prefix .. 'test-clock')) end }\n"
    (folder / "lib" / "clock.lua").write_text(clock)
    _clock_folders.append(folder)


def use_scripts(profile: str, folder: Path | None) -> None:
    """Make every client of a profile in this process load its scripts from ``folder``."""
    scripts.folder_overrides[profile] = folder


@dataclass
class Engine:
    """One server, or set of servers, of the test session."""

    name: str
    url: str
    stop: Callable[[], None]


class Clock:
    """A fake server clock for one profile. `now` is in milliseconds since the epoch."""

    def __init__(self, queue: Queue, now: int) -> None:
        self._queue = queue
        self.set(now)

    def set(self, now: int) -> None:
        self.now = now
        self._queue.command("SET", self._queue.key("test-clock"), str(now))

    def advance(self, seconds: float) -> None:
        self.set(self.now + round(seconds * 1000))


class Queue:
    """A fresh profile on an engine."""

    def __init__(self, engine: Engine, profile: str = "") -> None:
        self.engine = engine
        self.profile = profile or f"t{os.getpid()}-{next(_numbers)}"
        self.shampoo = self.connect()

    def connect(self, **options: Any) -> Shampoo:
        """Open another connection to this profile."""
        options.setdefault("operator", "operator")
        return Shampoo.connect(self.engine.url, profile=self.profile, **options)

    def use_scripts(self, folder: Path | None) -> None:
        """Load this profile's scripts from another folder, or from the real one again."""
        use_scripts(self.profile, folder)

    @property
    def lua_folder(self) -> Path | None:
        """The folder last passed to `use_scripts`."""
        return scripts.folder_overrides.get(self.profile)

    def script(self, name: str) -> scripts.Script:
        """Return a script as this profile's clients send it."""
        return scripts.script(name, self.lua_folder)

    @property
    def connection_options(self) -> dict[str, Any]:
        """The redis-py options of a connection to this profile's server: ``host`` and ``port``, or ``path``."""
        route = self.shampoo.transport.route
        return dict(route.create_pool(route.node).connection_kwargs)

    def stop_clock(self, now: int = 1_800_000_000_000) -> Clock:
        self.use_scripts(_clock_folders[-1])
        return Clock(self, now)

    def principal(self, client_id: str, *grants: str, conductor: bool = False, holder: str | None = "h") -> Client:
        """Register a principal and return its client."""
        self.shampoo.registry.add_principal(client_id, conductor=conductor, grants=grants)
        return self.shampoo.client(client_id, holder=holder)

    def create(self, client: Client, count: int = 1, kind: str = "k", **arguments: Any) -> list[str]:
        """Create jobs and return their IDs."""
        return [client.job_create(kind=kind, **arguments).job_id for _ in range(count)]

    def key(self, name: str, *parts: str) -> str:
        return build_key(self.profile, name, *parts)

    @property
    def slot(self) -> int:
        """The profile's cluster hash slot, computed without contacting a node."""
        return int(key_slot(self.key("profile").encode()))

    def command(self, *arguments: str | int) -> Any:
        """Send one plain command to the server that holds the profile."""
        return self.shampoo.execute(run_step(Command(tuple(arguments))))

    def run_script(self, script: str, *arguments: str) -> Any:
        """Run a script with raw arguments."""
        return self.shampoo.execute(run_step(ScriptCall(script, arguments)))

    def events(self, entity_id: str | None = None) -> list[str]:
        """Return the event names of one entity, or of the whole profile, oldest first."""
        return [event["event"] for event in self.shampoo.history(entity_id, limit=1000)]

    def snapshot(self) -> audit.Snapshot:
        """Read every key of the profile, in one round trip: type, content, time to live."""
        rows = self.command("EVAL", _SNAPSHOT, 1, self.key("profile"), f"{prefix(self.profile)}*")
        return {
            key.decode(): (kind.decode(), _decode_value(kind, content), int(ttl)) for key, kind, ttl, content in rows
        }

    def problems(self) -> list[str]:
        """Audit the raw keys and return the inconsistencies."""
        return audit.problems(self.profile, self.snapshot())

    def contents(self) -> dict[str, Any]:
        """Return a snapshot without TTLs, for comparing before and after a call."""
        return {key: (kind, content) for key, (kind, content, _) in self.snapshot().items()}

    def close(self) -> None:
        """Delete the profile's keys and disconnect."""
        keys = self.command("EVAL", _KEYS, 1, self.key("profile"), f"{prefix(self.profile)}*")
        for n in range(0, len(keys), 500):
            self.command("DEL", *keys[n : n + 500])
        self.shampoo.close()
        self.use_scripts(None)  # a later test may use the same profile name


# A script, so that a cluster routes it to the node of the profile.
_KEYS = "return redis.call('KEYS', ARGV[1])"

# Reading key by key would cost three round trips each, twice a test.
_SNAPSHOT = """
local found, cursor = {}, '0'
repeat
  local page = redis.call('SCAN', cursor, 'MATCH', ARGV[1], 'COUNT', 1000)
  cursor = page[1]
  for _, key in ipairs(page[2]) do
    local kind, content = redis.call('TYPE', key).ok, ''
    if kind == 'hash' then content = redis.call('HGETALL', key)
    elseif kind == 'zset' then content = redis.call('ZRANGE', key, 0, -1, 'WITHSCORES')
    elseif kind == 'stream' then content = redis.call('XRANGE', key, '-', '+')
    elseif kind == 'set' then content = redis.call('SMEMBERS', key)
    elseif kind == 'list' then content = redis.call('LRANGE', key, 0, -1)
    elseif kind == 'string' then content = redis.call('GET', key) end
    found[#found + 1] = { key, kind, redis.call('PTTL', key), content }
  end
until cursor == '0'
return found
"""


def _decode_value(kind: bytes, content: Any) -> Any:
    if kind == b"hash":
        flat = _decode_all(content)
        return dict(zip(flat[::2], flat[1::2], strict=True))
    if kind == b"zset":
        flat = _decode_all(content)
        return [(member, float(score)) for member, score in zip(flat[::2], flat[1::2], strict=True)]
    if kind == b"set":
        return sorted(_decode_all(content))
    if kind == b"list":
        return _decode_all(content)
    if kind == b"stream":
        return [(number.decode(), _decode_all(fields)) for number, fields in content]
    return content.decode()


def _decode_all(parts: Iterable[Any]) -> list[str]:
    return [part.decode() if isinstance(part, bytes) else str(part) for part in parts]
