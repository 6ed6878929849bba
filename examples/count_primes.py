"""Count the primes below a number by splitting the range into jobs that run in child processes.

    shampoo work examples.count_primes:worker --as worker-1
    python -m examples.count_primes 500000

Both use the queue at SHAMPOO_URL, or by default the embedded server in your data directory.
"""

import json
import os
import sys
from math import isqrt

from shampoo_queue import Shampoo, ShampooError, ToolError
from shampoo_queue.worker import Fail, Job, Worker

CHUNK_SIZE = 50_000  # numbers per job

worker = Worker()


@worker.handles("count-primes", runs_in="process", concurrency=2, lease_seconds=10, time_limit=120, attempts=2)
def count_primes(job: Job) -> str:
    """Count the primes in one chunk.

    The parent process renews the lease while this computes, and kills the child after ``time_limit`` seconds.
    """
    chunk = job.json()
    if not 0 <= chunk["first"] <= chunk["last"]:
        raise Fail("expected 0 <= first <= last")
    return str(sum(map(is_prime, range(chunk["first"], chunk["last"] + 1))))


def is_prime(number: int) -> bool:
    return number >= 2 and all(number % divisor for divisor in range(2, isqrt(number) + 1))


def main(arguments: list[str]) -> int:
    """Create the jobs, wait for each, and print the sum."""
    if len(arguments) != 1 or not arguments[0].isdecimal():
        sys.exit(__doc__)
    below = int(arguments[0])
    with Shampoo.connect(os.environ.get("SHAMPOO_URL") or "embedded://") as shampoo:
        conductor = shampoo.client("conductor-1")
        chunks = [{"first": first, "last": min(first + CHUNK_SIZE, below) - 1} for first in range(0, below, CHUNK_SIZE)]
        jobs = [{"kind": "count-primes", "project": "examples", "payload": json.dumps(chunk)} for chunk in chunks]
        total = 0
        for result in conductor.create_many(jobs):
            if isinstance(result, ToolError):
                raise result
            job = conductor.wait(result.job_id, timeout=300)
            if job.status != "completed":
                print(f"job {job.job_id} {job.status}: {job.reason}", file=sys.stderr)
                return 1
            total += int(job.result_ref)
    print(f"{total:,} primes below {below:,}, counted in {len(chunks)} jobs")
    return 0


if __name__ == "__main__":
    try:
        sys.exit(main(sys.argv[1:]))
    except (ShampooError, TimeoutError) as error:
        sys.exit(f"error: {error}")
    except KeyboardInterrupt:
        sys.exit(130)
