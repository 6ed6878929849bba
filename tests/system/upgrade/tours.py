"""A long job that passes from worker to worker. Either version runs this, so it uses only the stable API.

A *tour* works in *legs*, and waits for a message after each. Every run goes through all earlier legs again, so it reads
what the other workers have stored: steps, inner steps, errors, handles, a cursor, a batch and messages.

``work NAME`` is a worker, which notes each piece of work in the file `CALLS`. ``advance LEG`` sends the waiting tours
on that leg, and starts more. ``finish LEG`` ends them all instead, and checks their results.
"""

import os
import sys
from collections.abc import Callable
from decimal import Decimal

from shampoo_queue import App, StepFailed, current_job

CALLS = "calls.txt"
PRINCIPAL = "fleet"
PROJECT = "tours"
TOURS_PER_LEG = 2
WORK_OF_A_LEG = ("rate", "quote", "refusal", "mail", "row", "page")
RESULT_SECONDS = 120

app = App(principal=None if "SHAMPOO_TOKEN" in os.environ else PRINCIPAL, project=PROJECT)


def note(tour_id: str, leg: int, work: str) -> None:
    """Append one line with a single write, because several workers share the file."""
    with open(CALLS, "a") as calls:
        calls.write(f"{tour_id} {leg} {work} {sys.argv[2]}\n")


def fetch_rate(leg: int) -> int:
    note(current_job().job_id, leg, "rate")
    return leg


def quote(leg: int) -> Decimal:
    rate = current_job().step(f"rate {leg}", fetch_rate, leg)
    note(current_job().job_id, leg, "quote")
    return Decimal(f"{rate}.90")


def refuse(leg: int) -> None:
    note(current_job().job_id, leg, "refusal")
    raise ConnectionError(f"overloaded {leg}")


@app.job(kind="errand", max_attempts=1)
def errand(tour_id: str, leg: int, work: str) -> str:
    note(tour_id, leg, work)
    return f"{work} {leg}"


def travel(leg: int) -> str:
    """Do the work of a leg, or read what it has stored."""
    job = current_job()
    price = job.step(f"quote {leg}", quote, leg)
    try:
        refusal = job.try_step(f"refusal {leg}", refuse, leg)
    except StepFailed as error:
        refusal = error.message
    if not job.load(f"cursor {leg}"):
        job.step(f"retired {leg}", int)
        note(job.job_id, leg, "row")
        job.save(f"cursor {leg}", True)
    mail = job.step(f"mail {leg}", errand.enqueue, job.job_id, leg, "mail")
    with app.batch(f"pages {leg}") as batch:
        errand.options(batch=batch, after=[mail]).enqueue(job.job_id, leg, "page")
    job.wait(batch)
    return f"{price!r}, {refusal}, {mail.result(timeout=0)}, {list(batch.results())}"


@app.job(kind="tour", max_attempts=1)
def tour(first_leg: int) -> dict[int, str]:
    legs = {first_leg: travel(first_leg)}
    while current_job().receive(f"leg {max(legs) + 1}"):
        legs[max(legs) + 1] = travel(max(legs) + 1)
    return legs


def work(name: str) -> None:
    app.run(holder=name)


def send_to_all(leg: str, goes_on: bool) -> list[str]:
    waiting = app.client.call("job_list", {"waiting_for": f"leg {leg}", "limit": 100})
    tour_ids = [job["job_id"] for job in waiting["jobs"]]
    for tour_id in tour_ids:
        tour.handle(tour_id).send(f"leg {leg}", goes_on)
    return tour_ids


def advance(leg: str) -> None:
    send_to_all(leg, True)
    for _ in range(TOURS_PER_LEG):
        tour.enqueue(int(leg))


def finish(last_leg: str) -> None:
    for tour_id in send_to_all(last_leg, False):
        legs = tour.handle(tour_id).result(timeout=RESULT_SECONDS)
        numbers = range(min(legs), int(last_leg))
        assert legs == {n: f"Decimal('{n}.90'), overloaded {n}, mail {n}, ['page {n}']" for n in numbers}, legs


if __name__ == "__main__":
    commands: dict[str, Callable[[str], None]] = {"work": work, "advance": advance, "finish": finish}
    commands[sys.argv[1]](sys.argv[2])
