"""Handlers that catch the error of a step. A handler process imports them from here."""

from pathlib import Path

from shampoo_queue.worker import Job, StepFailed


def note(folder: str, text: str) -> None:
    with Path(folder, "calls").open("a") as calls:
        print(text, file=calls)


def ask_first_model(folder: str) -> str:
    """Fail at the first call only."""
    is_first = not Path(folder, "calls").exists()
    note(folder, "first model")
    if is_first:
        raise ConnectionError("overloaded at https://ann:hunter2@models.example")
    return "first draft"


def publish(job: Job) -> list[str]:
    folder, method = job.json()
    try:
        draft = getattr(job, method)("draft", ask_first_model, folder)
    except (ConnectionError, StepFailed) as error:
        draft = job.step("fallback", str, error)
    job.step("show", note, folder, draft)
    job.receive("approval")
    return [draft]


async def apublish(job: Job) -> list[str]:
    folder, method = job.json()
    try:
        draft = await getattr(job, f"a{method}")("draft", ask_first_model, folder)
    except (ConnectionError, StepFailed) as error:
        draft = await job.astep("fallback", str, error)
    await job.astep("show", note, folder, draft)
    await job.areceive("approval")
    return [draft]
