"""Jobs that the backend did not create or finish itself. Their content never causes an import."""

import sys
from pathlib import Path
from types import ModuleType

import pytest
from django.utils.functional import SimpleLazyObject

from shampoo_queue import AttemptError, JobFailed, JobOutcome
from shampoo_queue.django.compat import DJANGO_API
from tests.django.helpers import Site, api
from tests.support.queue import Clock

TRAPS = ["trap.run", "lazy.attribute", "lazy.proxy", "lazy.proxy.run", "os.system", "builtins.int", "", ".", "os."]


@pytest.fixture(autouse=True)
def _lay_traps(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Provide the module `trap`, and a loaded module that imports it when it is touched."""
    (tmp_path / "trap.py").write_text("class run(Exception): pass")
    monkeypatch.syspath_prepend(tmp_path)
    lazy = ModuleType("lazy")
    vars(lazy)["proxy"] = SimpleLazyObject(lambda: __import__("trap"))
    vars(lazy)["__getattr__"] = lambda name: getattr(__import__("trap") if name == "attribute" else None, name)
    monkeypatch.setitem(sys.modules, "lazy", lazy)


def test_unknown_task_or_bad_payload_runs_nothing(site: Site) -> None:
    site.configure(unknown_task_seconds=0)
    payloads: list[dict[str, str] | str] = [{"task": path} for path in TRAPS]
    payloads += ["secret", '["secret"]', f'{{"task": "{site.tasks.echo.module_path}", "args": "secret"}}']
    ids = [site.client.enqueue(kind="django:default", project="shop", payload=each).job_id for each in payloads]
    site.work()
    for job_id in ids:
        job = site.client.job(job_id)
        assert (job.status, job.attempts) == ("failed", 1)
        assert str(job.reason).startswith(("unknown task", "the payload must be")) and "secret" not in str(job.errors)
        with pytest.raises(DJANGO_API.TaskResultDoesNotExist, match=r"unknown task|the payload must be"):
            api.default_task_backend.get_result(job_id)
    assert "trap" not in sys.modules


def test_unknown_task_waits_for_a_worker_that_knows_it(
    site: Site, clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    payloads = [{"task": "tests.django.shop.tasks.new"}, {"task": "tests.django.shop.tasks.typo"}, {"name": "new"}]
    ids = [
        site.client.enqueue(kind="django:default", project="shop", payload=each, max_attempts=1) for each in payloads
    ]

    def work_after(seconds: int) -> list[str]:
        clock.advance(seconds)
        site.work()
        return [site.client.job(each.job_id).status for each in ids]

    assert work_after(0) == work_after(3000) == ["delayed", "delayed", "failed"]
    monkeypatch.setattr(site.tasks, "new", site.tasks.echo, raising=False)
    assert work_after(100) == ["completed", "delayed", "failed"]
    assert api.default_task_backend.get_result(ids[0].job_id).errors == []
    assert work_after(600) == ["completed", "failed", "failed"]
    assert "raise unknown_task_seconds" in str(site.client.job(ids[1].job_id).reason)


def test_traceback_names_an_error_whose_detail_is_only_a_stack(site: Site) -> None:
    result = site.tasks.echo.enqueue()
    error = AttemptError("TimeLimitExceeded", "time limit of 1 s exceeded", '  File "tasks.py", line 9, in echo')
    site.client.finish_many([JobOutcome(site.client.job_claim(), "failed", error=error)])
    result.refresh()
    assert result.errors[0].traceback == f"{error.detail}\nTimeLimitExceeded: time limit of 1 s exceeded\n"


@pytest.mark.parametrize("path", TRAPS[:6])
def test_error_names_only_a_loaded_exception(site: Site, path: str) -> None:
    result = site.tasks.echo.enqueue()
    claim = site.client.job_claim()
    site.client.finish_many([JobOutcome(claim, "failed", error=AttemptError(path, "forged"))])
    result.refresh()
    assert (result.errors[0].exception_class, result.errors[0].traceback) == (JobFailed, f"{path}: forged\n")
    assert "trap" not in sys.modules


def test_payload_needs_only_the_path_of_a_declared_task(site: Site) -> None:
    payload = {"task": site.tasks.declared_elsewhere.module_path}
    job_id = site.client.enqueue(kind="django:default", project="shop", payload=payload).job_id
    site.work()
    result = api.default_task_backend.get_result(job_id)
    assert result.return_value == "here" and result.enqueued_at <= result.started_at


def test_task_runs_again_after_a_crash_until_it_is_exhausted(site: Site, clock: Clock) -> None:
    result = site.tasks.echo.enqueue()
    statuses = []
    for _ in range(5):
        site.client.job_claim(lease_seconds=1)
        result.refresh()
        assert result.status == "RUNNING"
        clock.advance(2)
        result.refresh()
        statuses.append(result.status)
    assert statuses == ["READY", "READY", "READY", "READY", "FAILED"]
    assert [error.exception_class for error in result.errors] == [JobFailed]
    assert (result.last_attempted_at - result.started_at).total_seconds() == 8


def test_cancelled_task_has_failed(site: Site) -> None:
    result = site.run(site.tasks.outlast_the_lease, cancel=True)
    assert (result.status, result.errors[0].exception_class) == ("FAILED", JobFailed)
    assert result.errors[0].traceback.startswith("cancelled")


def test_result_in_a_removed_queue(site: Site) -> None:
    result = site.tasks.send_mail.enqueue()
    site.configure(queues=("default",))
    with pytest.raises(DJANGO_API.TaskResultDoesNotExist, match="'mail' is not valid"):
        result.refresh()
