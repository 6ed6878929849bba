"""One process of either version at work on a queue; it uses only what both versions offer, and none of the tests.

Run as ``party.py URL PROFILE ROLE NAME``. Each line on standard output is a JSON list: what was done, and to which job.
"""

from __future__ import annotations

import json
import random
import sys
from typing import Any

import shampoo_queue
from shampoo_queue import Shampoo, ToolError


def say(*told: Any) -> None:
    print(json.dumps(told), flush=True)


def register(shampoo: Shampoo, _name: str) -> None:
    """Register who creates and who works, so that the profile is this version's."""
    shampoo.registry.add_principal("c", conductor=True, grants=["p"])
    shampoo.registry.add_principal("w", grants=["p"])
    say("registered")


def conduct(shampoo: Shampoo, name: str) -> None:
    """Create a job for each line of standard input."""
    client = shampoo.client("c", holder=name)
    for line in sys.stdin:
        made = client.job_create(kind=f"k{len(line) % 2}", payload=line.strip(), project="p", request_id=line.strip())
        say("created", made.job_id)


def work(shampoo: Shampoo, name: str) -> None:
    """Claim under the shortest lease and complete, or at times release; again and again, until killed or hung up on."""
    client = shampoo.client("w", holder=name)
    while True:
        claim = client.claim_wait(lease_seconds=1, timeout=0.2)
        if not claim.claimed:
            say("idle")
            continue
        say("claimed", claim.job_id)
        try:
            if claim.attempts < 3 and random.random() < 0.2:
                client.job_release(job_id=claim.job_id, fence=claim.fence)
                say("released", claim.job_id)
            else:
                client.job_complete(job_id=claim.job_id, outcome="completed", result_ref=name, fence=claim.fence)
                say("completed", claim.job_id)
        except ToolError as error:  # the machine was too slow for the lease
            say(error.code, claim.job_id)


def main() -> None:
    url, profile, role, name = sys.argv[1:]
    with Shampoo.connect(url, profile=profile, retry_seconds=20) as shampoo:
        say("ready", shampoo_queue.__file__)
        {"register": register, "conduct": conduct, "work": work}[role](shampoo, name)


if __name__ == "__main__":
    main()
