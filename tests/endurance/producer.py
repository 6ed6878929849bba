"""Enqueue numbered jobs at a steady rate, and catch up after an outage or a restart.

Arguments: the start on the monotonic clock, the duration in seconds, the receiver's URL, and `STREAM=RATE` pairs.
"""

import itertools
import sys
import time
from typing import Any

from shampoo_queue import ToolError
from tests.endurance import jobs, ledger
from tests.endurance.workload import PROJECTS
from tests.support.bulk import collect_results

INTERVAL_SECONDS = 0.5
CATCH_UP_SECONDS = 1.5  # a batch holds at most this much traffic


def _build_job(stream: str, number: int, uri: str) -> dict[str, Any]:
    if stream == "delivery":
        return {"kind": stream, "payload": {"uri": f"{uri}/delivery", "body": str(number)}}
    if stream == "direct":
        return jobs.direct.build_job((number,), {})
    order = jobs.Order(number=number, customer=f"customer-{number}", quantities=[1, 2, 3])
    return jobs.app.jobs[stream].build_job((order,), {})


def _enqueue(stream: str, numbers: range, project: str, uri: str) -> list[int]:
    """Create a job for each number, and return the numbers that the queue acknowledged."""
    calls = [_build_job(stream, number, uri) for number in numbers]
    try:
        results = collect_results(jobs.app.client.create_many, [call | {"project": project} for call in calls])
    except ToolError as error:  # the first call connects
        if not error.retryable:
            raise
        return []
    return [number for number, result in zip(numbers, results, strict=True) if not isinstance(result, ToolError)]


def main(started_at: float, seconds: float, uri: str, rates: dict[str, float]) -> None:
    """Produce for the duration, and then wait to be stopped. No number is sent twice, even by a restarted process."""
    sent = {stream: max(ledger.Reader(ledger.locate(f"{stream}.sent")).read_numbers(), default=0) for stream in rates}
    for project in itertools.cycle(PROJECTS):
        elapsed = time.monotonic() - started_at
        for stream, rate in rates.items() if elapsed < seconds else ():
            most = sent[stream] + 1 + int(CATCH_UP_SECONDS * rate)
            numbers = range(sent[stream], min(int(elapsed * rate), most))
            if numbers:
                sent[stream] = numbers.stop
                ledger.record_numbers(f"{stream}.sent", [numbers.stop])
                ledger.record_numbers(f"{stream}.acknowledged", _enqueue(stream, numbers, project, uri))
        time.sleep(max(0, started_at + elapsed + INTERVAL_SECONDS - time.monotonic()))


if __name__ == "__main__":
    pairs = [argument.split("=") for argument in sys.argv[4:]]
    main(float(sys.argv[1]), float(sys.argv[2]), sys.argv[3], {stream: float(rate) for stream, rate in pairs})
