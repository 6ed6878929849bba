"""Work off many small jobs in batches: each round trip ends some and claims the next.

    python -m examples.in_batches 10000

It uses the queue of SHAMPOO_URL, or else the embedded server in your data folder. Run it more than once at a time: the
jobs are shared out.
"""

import os
import sys
from zlib import crc32

from shampoo_queue import Client, JobOutcome, Shampoo, ShampooError, ToolError

MANY = 25  # jobs in hand at a time: no more than are worked off well within their leases


def create(conductor: Client, count: int) -> None:
    """Create so many jobs; raise the first error that one met."""
    jobs = ({"kind": "checksum", "project": "examples", "payload": f"number {n}"} for n in range(count))
    for answer in conductor.create_many(jobs):
        if isinstance(answer, ToolError):
            raise answer


def work_off(worker: Client) -> int:
    """Work until nothing is left to claim; give how many jobs were ended."""
    done = 0
    endings: list[JobOutcome] = []
    while True:
        ended, claims = worker.finish_and_claim(endings, MANY, kind="checksum", lease_seconds=60)
        done += sum(not isinstance(answer, ToolError) for answer in ended)  # a job that is another's by now, for one
        if not claims:
            return done
        endings = [JobOutcome(claim, "completed", f"{crc32(claim.payload.encode()):08x}") for claim in claims]


def main(arguments: list[str]) -> int:
    """Create the jobs and work them off."""
    if len(arguments) != 1 or not arguments[0].isdecimal():
        sys.exit(__doc__)
    with Shampoo.connect(os.environ.get("SHAMPOO_URL") or "embedded://") as shampoo:
        create(shampoo.client("conductor-1"), int(arguments[0]))
        print(f"{work_off(shampoo.client('worker-1')):,} jobs completed")
    return 0


if __name__ == "__main__":
    try:
        sys.exit(main(sys.argv[1:]))
    except ShampooError as error:
        sys.exit(f"error: {error}")
    except KeyboardInterrupt:
        sys.exit(130)
