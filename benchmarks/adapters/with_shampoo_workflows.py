"""An `App` with steps and a fan-out. Its worker runs in this process, as that of DBOS does."""

import threading

from turns import VALUE, take_turns

from shampoo_queue import App, current_job

app = App()


@app.job
def steps(count: int) -> None:
    for number in range(count):
        current_job().step(f"step {number}", step)


def step() -> str:
    return VALUE


@app.job
def child(number: int) -> int:
    return number


@app.job
def fan_out(count: int) -> None:
    with app.batch("children") as batch:
        child.options(batch=batch).enqueue_many((number,) for number in range(count))
    current_job().wait(batch)
    if list(batch.results()) != list(range(count)):
        raise RuntimeError("a result is missing")


threading.Thread(target=app.run, kwargs={"signals": False}, daemon=True).start()
take_turns(steps=lambda count: steps.enqueue(count).result(), fan_out=lambda count: fan_out.enqueue(count).result())
