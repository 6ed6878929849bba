"""Operations that are bound as methods look like hand-written ones, to `help()` and to type checkers."""

import inspect
from typing import assert_type, get_type_hints

import pytest

from shampoo_queue.client import AsyncClient, AsyncOps, AsyncShampoo, Client, Ops, Shampoo
from shampoo_queue.contract import JobClaimResult, JobInfo


@pytest.mark.parametrize("cls", [Client, AsyncClient])
def test_method_has_its_own_name_signature_and_docstring(cls: type[Client | AsyncClient]) -> None:
    assert cls.job.__qualname__ == f"{cls.__name__}.job"
    assert str(inspect.signature(cls.job)) == (
        "(self, job_id: str, *, payload: bool = False) -> shampoo_queue.contract.results.JobInfo"
    )
    assert get_type_hints(cls.job) == {"job_id": str, "payload": bool, "return": JobInfo}
    assert "JobNotFound" in str(cls.job.__doc__)
    assert inspect.iscoroutinefunction(cls.job) == (cls is AsyncClient)


async def check_static_types(blocking: Shampoo, asynchronous: AsyncShampoo) -> None:
    """Never runs: mypy checks it, and reports an `ignore` that is not needed."""
    assert_type(blocking.client().job_claim(kind="k"), JobClaimResult)
    assert_type(await asynchronous.client().job_claim(), JobClaimResult)
    assert_type((blocking.ops, asynchronous.ops), tuple[Ops, AsyncOps])
    assert_type(await asynchronous.registry.grant("c", "p"), bool)
    blocking.client().enqueue(kind="k", priority="high")  # type: ignore[arg-type]
    blocking.client().job_claim(kinds="k")  # type: ignore[call-arg]
