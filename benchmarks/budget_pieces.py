"""Time single pieces by themselves: what a command, a digest, the set-up of a script or a checked result costs."""

from __future__ import annotations

import re
import shutil
import tempfile
from pathlib import Path
from timeit import repeat
from typing import Any

import redis

from benchmarks.servers import Server
from shampoo_queue.contract import JobClaimResult, Meta, made
from shampoo_queue.transport import scripts

LOOPS, CALLS, TIMES = 1_000, 300, 20  # in a script, so that none takes long; of a script; the least of so many counts
ARGUMENTS = ["1"] * 20  # such as no script stumbles over
TEXT, FIELDS, FEW = 300, 12, 3  # bytes of an event; fields of a job's hash that a claim reads
_BEFORE = (
    f"local text, key = string.rep('x', {TEXT}), KEYS[1]\n"
    f"local names = {{}} for n = 1, {FIELDS} do names[n] = 'field' .. n end\n"
    f"local parts, part = {{}}, string.rep('x', {TEXT // FIELDS})\n"
    f"for n = 1, {FIELDS} do parts[2 * n - 1], parts[2 * n] = 'f' .. n, part end\n"
)
IN_LUA = {
    f"`XADD` of {TEXT} bytes": "redis.call('XADD', key .. 's', '*', 'e', text)",
    f"`XADD` of {TEXT} bytes in {FIELDS} fields": "redis.call('XADD', key .. 't', '*', unpack(parts))",
    f"`HMGET` of {FEW} fields": f"redis.call('HMGET', key .. 'h', unpack(names, 1, {FEW}))",
    f"`HMGET` of {FIELDS} fields": "redis.call('HMGET', key .. 'h', unpack(names))",
    f"SHA-1 of {TEXT} bytes in a script": "local digest = redis.sha1hex(text)",
    f"a netstring of {TEXT} bytes in a script": "local told = #text .. ':' .. text .. ','",
}


def measure(server: Server) -> dict[str, float]:
    """Give the microseconds of each piece."""
    server.flush()
    with server.client() as client:
        fields: dict[str, str] = {f"field{n}": "x" * 16 for n in range(1, FIELDS + 1)}
        client.hset("pieceh", mapping=fields)
        nothing = _looped(client, "")
        found = {name: max(0.0, _looped(client, body) - nothing) / LOOPS for name, body in IN_LUA.items()}
        found["a script that does nothing"] = _called(client, "return 1")
        for name in ("job_create", "job_claim", "jobs_turn"):
            found[f"a script with the pieces of `{name}` that does nothing"] = _called(client, _pieces(name))
    server.flush()
    return found | _results()


def _looped(client: redis.Redis, body: str) -> float:
    script = f"{_BEFORE} for n = 1, {LOOPS} do {body} end return 1"
    return min(_usec(client, script, 1) for _ in range(TIMES))


def _called(client: redis.Redis, script: str) -> float:
    return min(_usec(client, script, CALLS) for _ in range(TIMES // 4))


def _usec(client: redis.Redis, script: str, calls: int) -> float:
    """Give the microseconds of a call by the server's own clock."""
    sha = client.script_load(script)
    client.config_resetstat()
    for _ in range(calls):
        client.evalsha(sha, 1, "piece", *ARGUMENTS)
    return float(client.info("commandstats")["cmdstat_evalsha"]["usec"]) / calls


def _pieces(name: str) -> str:
    """Give the text of a script whose move itself is left out."""
    with tempfile.TemporaryDirectory(prefix="bench-") as folder:
        lua = Path(shutil.copytree(scripts.folder(), Path(folder, "lua")))
        move = lua / f"{name}.lua"
        head = re.match(r"(?:(?:#!|--).*\n)+", move.read_text("utf-8"))
        assert head
        move.write_text(f"{head[0]}\nreturn 1\n", "utf-8")
        return scripts.script(name, lua).text.removeprefix("#!lua\n")


def _results() -> dict[str, float]:
    """Give what a claim's result costs when it is made of what a script said, and when pydantic checks it again."""
    fields: dict[str, Any] = {
        "claimed": True,
        "job_id": "0b5b8a1e-6f0e-4f6e-9c3e-6c3a3c0a7d11",
        "kind": "kind",
        "payload": "x" * 100,
        "lease_until": "2030-01-01T00:00:00.000Z",
        "attempts": 1,
    }
    meta = Meta()
    ways = {
        "a result, made": lambda: made(JobClaimResult, meta, **fields),
        "a result, checked by pydantic": lambda: JobClaimResult.model_validate(fields),
    }
    return {name: min(repeat(make, number=LOOPS, repeat=TIMES)) / LOOPS * 1e6 for name, make in ways.items()}
