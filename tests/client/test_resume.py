"""`resend` finishes a call whose request or reply was lost, and applies nothing twice."""

from collections.abc import Iterator
from typing import Any

import pytest

from shampoo_queue import Client, JobOutcome, Shampoo
from shampoo_queue.contract.errors import InvalidArgument, Unavailable
from shampoo_queue.operations.jobs import bulk_base
from tests.client.helpers import JOB, server_address
from tests.support.bulk import collect_results
from tests.support.proxy import Kind, Proxy
from tests.support.queue import Clock, Queue

each_fault = pytest.mark.parametrize("fault", [Kind.LOSE_REPLY, Kind.LOSE_REQUEST])


@pytest.fixture
def proxy(queue: Queue) -> Iterator[Proxy]:
    with Proxy(server_address(queue)) as proxy:
        yield proxy


@pytest.fixture
def remote(queue: Queue, clock: Clock, client: Client, proxy: Proxy, monkeypatch: pytest.MonkeyPatch) -> Iterator[Any]:
    """A client behind the proxy that never retries and sends two jobs per script call. Six jobs are queued."""
    monkeypatch.setattr(bulk_base, "MAX_JOBS_PER_SCRIPT", 2)
    with Shampoo.connect(proxy.url, profile=queue.profile, retry_seconds=0) as shampoo:
        remote = shampoo.client("c")
        remote.claim_many(1)  # Loads the script.
        remote.create_many([JOB] * 6)
        yield remote


@each_fault
def test_create_many(queue: Queue, remote: Any, proxy: Proxy, fault: Kind) -> None:
    proxy.plan(fault, nth=2)
    results = collect_results(remote.create_many, [{}, *(JOB | {"payload": payload} for payload in "abcdef")])
    proxy.plan(fault)
    error = collect_results(remote.resend, results[-1])[-1]
    assert isinstance(error, Unavailable)
    for _ in range(2):
        invalid, *created = collect_results(remote.resend, error)
        assert isinstance(invalid, InvalidArgument)
        assert [queue.shampoo.ops.job(job.job_id, payload=True).payload for job in created] == list("abcdef")
    assert queue.events().count("job.created") == 12


@each_fault
def test_create_many_raises_an_unknown_outcome_before_a_rejection(
    queue: Queue, remote: Any, proxy: Proxy, fault: Kind
) -> None:
    proxy.plan(fault)
    with pytest.raises(Unavailable) as unknown:
        remote.create_many([{}, JOB])
    assert unknown.value.outcome_unknown
    with pytest.raises(InvalidArgument) as rejected:
        remote.resend(unknown.value)
    assert rejected.value.result[1].state == "queued"
    assert queue.events().count("job.created") == 7


@each_fault
def test_claim_many_raises_and_keeps_the_earlier_claims(queue: Queue, remote: Any, proxy: Proxy, fault: Kind) -> None:
    proxy.plan(fault, nth=2)
    with pytest.raises(Unavailable) as raised:
        remote.claim_many(5)
    assert raised.value.outcome_unknown
    claims = remote.resend(raised.value)
    assert claims[:2] == raised.value.result
    assert len({claim.job_id for claim in claims}) == queue.events().count("job.claimed") == 5


@each_fault
def test_finish_many(queue: Queue, remote: Any, proxy: Proxy, fault: Kind) -> None:
    claims = remote.claim_many(5)
    proxy.plan(fault, nth=2)
    *_, error = remote.finish_many(JobOutcome(claim, "deferred") for claim in claims)
    assert [result.job_id for result in remote.resend(error)] == [claim.job_id for claim in claims]
    assert queue.events().count("job.deferred") == 5


@each_fault
def test_finish_and_claim(queue: Queue, remote: Any, proxy: Proxy, fault: Kind) -> None:
    outcome = JobOutcome(remote.job_claim(), "released")
    proxy.plan(fault)
    (error,), _ = remote.finish_and_claim([outcome], 2)
    assert remote.job_claim()  # Must not overwrite the stored result.
    (result,), claims = remote.resend(error)
    assert (result.state, len(claims), queue.events().count("job.claimed")) == ("queued", 2, 4)


@pytest.mark.costly
def test_failed_continuation_keeps_the_outcomes(remote: Any, proxy: Proxy, clock: Clock) -> None:
    outcome = JobOutcome(remote.job_claim(), "released")
    remote.create_many([JOB | {"delay_seconds": 1}] * 100 + [{"kind": "late", "project": "p", "delay_seconds": 2}])
    clock.advance(2)
    proxy.plan(Kind.LOSE_REPLY, nth=2)
    with pytest.raises(Unavailable) as raised:
        remote.finish_and_claim([outcome], 1, kind="late")
    results, (claim,) = remote.resend(raised.value)
    assert raised.value.result == (results, [])
    assert (results[0].state, claim.replayed) == ("queued", True)


@each_fault
def test_single_call(queue: Queue, remote: Any, proxy: Proxy, fault: Kind) -> None:
    proxy.plan(fault)
    with pytest.raises(Unavailable) as raised:
        remote.call("job_create", JOB)
    assert remote.resend(raised.value)["state"] == "queued"
    assert queue.events().count("job.created") == 7


def test_batch_that_was_never_applied(queue: Queue, remote: Any) -> None:
    queue.shampoo.ops.pause_profile()
    (error,) = collect_results(remote.create_many, [JOB])
    assert not error.outcome_unknown
    queue.shampoo.ops.resume_profile()
    assert remote.job_claim()  # Takes over the batch's slot.
    assert [job.state for job in remote.resend(error)] == ["queued"]


def test_unrelated_error_is_rejected(client: Client) -> None:
    with pytest.raises(InvalidArgument, match="no call to resend"):
        client.resend(Unavailable())
