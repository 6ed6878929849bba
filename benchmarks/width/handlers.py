"""The worker of the rows that run jobs."""

from shampoo_queue import Job, Worker

KIND = "subject"  # of the jobs that a row acts on; the filled profile has none

worker = Worker()


@worker.handles(KIND)
def measure_payload(job: Job) -> int:
    """Stand in for a short job with a result."""
    return len(job.payload)
