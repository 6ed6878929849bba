"""Sample the stacks of a running process by py-spy, and tell to which part of a call each sample belongs."""

from __future__ import annotations

import re
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from benchmarks.environments import Environments

ENV = "py-spy"  # a file of requirements/
RATE = 500  # looks a second
Stack = tuple[str, ...]  # frames from the outermost on, each ``module:function``

# The parts of a call in the order of its way, and the frames that each begins with. The innermost frame that any part
# knows decides, so what a part calls outside of all of them is its own.
PARTS: dict[str, str] = {
    "check the arguments": r"shampoo_queue\.contract:(?!_?made)|pydantic\S*:|shampoo_queue\.batches:_to_(create|end)$"
    r"|shampoo_queue\.tools:(check_\w+|is_unicode|milliseconds|short_reason|fence_of|_id)$",
    "request ids, digests": r"shampoo_queue\.tools:(take|number|of_move|request_id|slot_name|slot_of|give_back"
    r"|digest_of|digest|immutable|new_id|_begun)$",
    "spell and pack": r"shampoo_queue\.wire\w*:(_converse|_carry_stream|_spelled|_script)$|hiredis:"
    r"|shampoo_queue\.(keys|scripts|moves):|redis\.connection:pack\w*|shampoo_queue\.tools:(created_job|move)$|redis\.\S*[eE]ncoder\w*:",
    "read the reply": r"redis\._parsers\S*:|redis\.(asyncio\.)?connection:read_response$"
    r"|shampoo_queue\.(packets:|wire_blocking:_)read$",
    "make the result": r"shampoo_queue\.contract:_?made|shampoo_queue\.tools:(_claim|_complete|text|iso|stamp|answer"
    r"|_answer|noted_as_damaged|replayed|changed_nothing)$|shampoo_queue\.batches:(outcome|claims|hear)$",
    "carry the move": r"shampoo_queue\.(?!worker)\S*:",
    "connections of redis-py": r"redis\.\S*:",
    "worker": r"shampoo_queue\.worker\S*:",
    "event loop, threads": r"(asyncio|threading|queue|concurrent|selectors|contextvars|uvloop|_weakrefset)\S*:",
    "the program": r"(ours|side|benchmarks\S*|__main__):",
}
KERNEL = "send, receive, sleep"  # no frame begins it: it is the processor time that is spent without Python's lock
OTHER = "the program"
_KNOWN = {part: re.compile(known) for part, known in PARTS.items()}


@dataclass(frozen=True)
class Sampled:
    """How often each stack was seen to hold Python's lock, the GIL, in so many looks."""

    stacks: Counter[Stack]
    looks: int


def ready(environments: Environments) -> None:
    """Install py-spy unless it is there; raise RuntimeError when that fails."""
    if not environments.ready(ENV):
        print(f"installing {ENV}", file=sys.stderr, flush=True)
        environments.make(ENV)


def sampled(pid: int, seconds: int, environments: Environments) -> Sampled:
    """Look for whole seconds which stack of a process holds Python's lock, without making it stop.

    To stop its threads for each look would change who gets the lock next. The few looks that so go wrong are lost.

    Raises RuntimeError with the last words of py-spy when it cannot look into the process.
    """
    with tempfile.TemporaryDirectory(prefix="bench-") as folder:
        into = Path(folder, "stacks")
        options = f"--rate {RATE} --duration {seconds} --gil --nonblocking --format raw --nolineno".split()
        command = [f"{environments.bin(ENV)}/py-spy", "record", "--pid", str(pid), *options, "--output", str(into)]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        if done.returncode or not into.exists():
            raise RuntimeError(f"py-spy: {(done.stderr or done.stdout).strip()[-300:]}")
        return Sampled(read(into.read_text("utf-8")), RATE * seconds)


def read(raw: str) -> Counter[Stack]:
    """Read stacks as py-spy writes them: frames behind each other, then how often."""
    found: Counter[Stack] = Counter()
    for line in raw.splitlines():
        frames, _, many = line.rpartition(" ")
        if frames:
            found[tuple(map(_named, frames.split(";")))] += int(many)
    return found


def _named(frame: str) -> str:
    """Name a frame by its module and function, without the folders of this machine."""
    function, _, path = frame.rstrip(")").rpartition(" (")
    path = re.sub(r"^.*/(?:site-packages|python\d[\d.]*)/", "", path)
    parts = [part for part in path.removesuffix(".py").split("/") if part]
    if path.startswith("/"):
        parts = parts[-1:]
    return f"{'.'.join(parts).removesuffix('.__init__')}:{function or frame}"


def part_of(stack: Stack) -> str:
    """Give the part of a call to which a stack belongs."""
    if stack == (KERNEL,):
        return KERNEL
    for frame in map(_plain, reversed(stack)):
        for part, known in _KNOWN.items():
            if known.match(frame):
                return part
    return OTHER


def _plain(frame: str) -> str:
    """Leave the class out of a frame's name."""
    module, _, function = frame.partition(":")
    return f"{module}:{function.rpartition('.')[2]}"


def spent(found: Sampled, wall_us: float, cpu_us: float) -> dict[Stack, float]:
    """Share a job's processor time out to the stacks, given its time by the clock; they sum up to it.

    Who holds Python's lock runs Python, or C code that keeps it. What a process spends beyond that is in system calls,
    which let go of it: `KERNEL`.
    """
    if not found.stacks:
        raise RuntimeError("py-spy saw the process do nothing")
    held_us = min(cpu_us, found.stacks.total() / found.looks * wall_us)
    of_one = held_us / found.stacks.total()
    return {stack: many * of_one for stack, many in found.stacks.items()} | {(KERNEL,): cpu_us - held_us}


def scaled(stacks: Mapping[Stack, float], to: float) -> dict[Stack, float]:
    """Give the stacks the same shares of another whole."""
    whole = sum(stacks.values())
    return {stack: much / whole * to for stack, much in stacks.items()}


def by_part(stacks: Mapping[Stack, float]) -> dict[str, float]:
    """Sum up the parts, in the order of the way."""
    found = dict.fromkeys([*PARTS, KERNEL], 0.0)
    for stack, much in stacks.items():
        found[part_of(stack)] += much
    return found
