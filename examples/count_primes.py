"""Count the primes below a number by splitting the range into jobs that run in child processes.

    shampoo work examples.count_primes:app
    python -m examples.count_primes 500000

Both use the queue at SHAMPOO_URL, or by default the embedded server in your data directory.
"""

import sys
from math import isqrt

from shampoo_queue import App

CHUNK_SIZE = 50_000  # numbers per job

app = App()


@app.job(kind="count-primes", runs_in="process", concurrency=2, time_limit=120)
def count_primes(start: int, stop: int) -> int:
    return sum(map(is_prime, range(start, stop)))


def is_prime(number: int) -> bool:
    return number >= 2 and all(number % divisor for divisor in range(2, isqrt(number) + 1))


def main(arguments: list[str]) -> None:
    """Create the jobs, wait for each, and print the sum."""
    if len(arguments) != 1 or not arguments[0].isdecimal():
        sys.exit(__doc__)
    below = int(arguments[0])
    jobs = count_primes.enqueue_many((start, min(start + CHUNK_SIZE, below)) for start in range(0, below, CHUNK_SIZE))
    total = sum(job.result(timeout=300) for job in jobs)
    print(f"{total:,} primes below {below:,}, counted in {len(jobs)} jobs")


if __name__ == "__main__":
    main(sys.argv[1:])
