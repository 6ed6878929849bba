"""Process many small jobs in batches: each round trip finishes one batch and claims the next.

    python -m examples.in_batches 10000

Uses the queue at SHAMPOO_URL, or by default the embedded server in your data directory. Several copies share the work.
"""

import os
import sys
from zlib import crc32

from shampoo_queue import Client, JobOutcome, Shampoo, ShampooError, ToolError

BATCH_SIZE = 25  # leases are not renewed, so a batch must finish well within one


def create(conductor: Client, count: int) -> None:
    """Create ``count`` jobs."""
    jobs = ({"kind": "checksum", "project": "examples", "payload": f"number {n}"} for n in range(count))
    conductor.create_many(jobs)


def process_all(worker: Client) -> int:
    """Process jobs until none can be claimed. Return the number completed."""
    done = 0
    outcomes: list[JobOutcome] = []
    while True:
        results, claims = worker.finish_and_claim(outcomes, BATCH_SIZE, kind="checksum", lease_seconds=60)
        done += sum(not isinstance(result, ToolError) for result in results)  # a lost job yields an error
        if not claims:
            return done
        outcomes = [JobOutcome(claim, "completed", f"{crc32(claim.payload.encode()):08x}") for claim in claims]


def main(arguments: list[str]) -> int:
    """Create the jobs and process them."""
    if len(arguments) != 1 or not arguments[0].isdecimal():
        sys.exit(__doc__)
    with Shampoo.connect(os.environ.get("SHAMPOO_URL") or "embedded://") as shampoo:
        create(shampoo.client("conductor-1"), int(arguments[0]))
        print(f"{process_all(shampoo.client('worker-1')):,} jobs completed")
    return 0


if __name__ == "__main__":
    try:
        sys.exit(main(sys.argv[1:]))
    except ShampooError as error:
        sys.exit(f"error: {error}")
    except KeyboardInterrupt:
        sys.exit(130)
