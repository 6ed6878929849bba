"""Be a process whose time is measured, and do one thing over and over until it is killed.

``create [DURABILITY]`` creates jobs one call after the other, ``bulk [DURABILITY]`` many a call; anything else is done
by sides/ours.py. ``--asyncio`` before that keeps to asyncio's own event loop.
"""

from __future__ import annotations

import asyncio
import ctypes
import importlib
import sys
from contextlib import suppress
from typing import Any

from benchmarks.contestants import KIND, PRODUCER, PROFILE, PROJECT
from shampoo_queue import Shampoo

# Linux: who may look into this process by ptrace; any may, so that py-spy needs no rights of its own.
_PR_SET_PTRACER, _ANY = 0x59616D61, ctypes.c_ulong(-1)


def create(side: Any, durability: str = "memory") -> None:
    job: dict[str, Any] = {"kind": KIND, "project": PROJECT, "payload": "x" * side.PAYLOAD}
    with Shampoo.connect(side.URL, profile=PROFILE, durability=durability) as shampoo:
        client = shampoo.client(PRODUCER)
        while True:
            client.job_create(**job)


def bulk(side: Any, durability: str = "memory") -> None:
    jobs: list[dict[str, Any]] = [{"kind": KIND, "project": PROJECT, "payload": "x" * side.PAYLOAD}] * side.BULK
    with Shampoo.connect(side.URL, profile=PROFILE, durability=durability) as shampoo:
        client = shampoo.client(PRODUCER)
        while True:
            client.create_many(jobs)


def main() -> None:
    with suppress(OSError, AttributeError):
        ctypes.CDLL(None).prctl(_PR_SET_PTRACER, _ANY, 0, 0, 0)
    side = importlib.import_module("side")  # of sides/, which is on the path of every process under measurement
    if sys.argv[1] == "--asyncio":
        asyncio.set_event_loop_policy(None)
        del sys.argv[1]
    match sys.argv[1:]:
        case ["create", *durability]:
            create(side, *durability)
        case ["bulk", *durability]:
            bulk(side, *durability)
        case _:
            importlib.import_module("ours").main()


if __name__ == "__main__":
    main()
