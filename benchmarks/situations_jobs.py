"""Creating and ending jobs, one at a time, in the situations whose commands are counted."""

from __future__ import annotations

from functools import partial
from typing import Any

from benchmarks.situations import MINE, MISSING, SITUATIONS, Call, Situation, again, refused, situation
from benchmarks.stage import KIND, LEASE, PROJECT, Stage, job

PAYLOAD = "x" * 100


# job_create -------------------------------------------------------------------------------------------------------


def _creating(**facts: Any) -> Situation:
    return lambda stage: partial(stage.conductor.job_create, **job(**facts))


def _creating_refused(code: str, **facts: Any) -> Situation:
    return lambda stage: refused(code, _creating(**facts)(stage))


SITUATIONS["job_create"] = {
    "plain": _creating(),
    "with a payload": _creating(payload=PAYLOAD),
    "with a delay": _creating(delay_seconds=3600),
    "under a request id of the caller": _creating(request_id=MINE),
    "repeated": lambda stage: again(_creating(request_id=MINE)(stage)),
    "refused as lane_not_found": _creating_refused("lane_not_found", lane_id=MISSING),
    "refused as denied, no explicit grant": _creating_refused("denied", project="foreign"),
}


@situation("job_create", "behind another of its project and kind")
def _create_behind(stage: Stage) -> Call:
    stage.create()
    return _creating()(stage)


@situation("job_create", "into a lane")
def _create_in_lane(stage: Stage) -> Call:
    return _creating(lane_id=stage.lane())(stage)


@situation("job_create", "where operators set quotas")
def _create_under_quotas(stage: Stage) -> Call:
    stage.queue.ops.change_setting("max_jobs", 10)
    return _creating()(stage)


@situation("job_create", "while somebody waits for work")
def _create_for_a_waiter(stage: Stage) -> Call:
    stage.waits(stage.worker)
    return _creating()(stage)


@situation("job_create", "by a token")
def _create_by_token(stage: Stage) -> Call:
    return partial(stage.presented("conductor").job_create, **job())


@situation("job_create", "with the look whether the queue went back")
def _create_with_look(stage: Stage) -> Call:
    def create() -> None:
        stage.look()
        stage.conductor.job_create(**job())

    return create


@situation("job_create", "refused as denied, no conductor")
def _create_denied(stage: Stage) -> Call:
    return refused("denied", partial(stage.worker.job_create, **job()))


@situation("job_create", "refused as unauthenticated")
def _create_by_nobody(stage: Stage) -> Call:
    return refused("unauthenticated", partial(stage.queue.client("nobody", holder="h").job_create, **job()))


@situation("job_create", "refused as request_id_reused")
def _create_reused(stage: Stage) -> Call:
    _creating(request_id=MINE)(stage)()
    return refused("request_id_reused", _creating(request_id=MINE, payload=PAYLOAD)(stage))


@situation("job_create", "refused as project_mismatch")
def _create_mismatch(stage: Stage) -> Call:
    return refused("project_mismatch", _creating(lane_id=stage.lane(), project="foreign")(stage))


@situation("job_create", "refused as quota_exceeded")
def _create_too_many(stage: Stage) -> Call:
    stage.queue.ops.change_setting("max_jobs", 0)
    return refused("quota_exceeded", _creating()(stage))


# job_complete -----------------------------------------------------------------------------------------------------


@situation("job_complete", "completed")
def _complete(stage: Stage) -> Call:
    return partial(stage.worker.complete, stage.claim())


@situation("job_complete", "completed, others queued")
def _complete_before_others(stage: Stage) -> Call:
    claim = stage.claim()
    stage.create(2)
    return partial(stage.worker.complete, claim)


@situation("job_complete", "completed, with a result_ref")
def _complete_with_ref(stage: Stage) -> Call:
    return partial(stage.worker.complete, stage.claim(), result_ref="verdict:1")


@situation("job_complete", "failed, with a reason")
def _fail(stage: Stage) -> Call:
    return partial(stage.worker.fail, stage.claim(), reason="as it happens")


@situation("job_complete", "of the last attempt")
def _complete_last_attempt(stage: Stage) -> Call:
    return partial(stage.worker.complete, stage.last_attempt())


@situation("job_complete", "by a conductor")
def _complete_by_conductor(stage: Stage) -> Call:
    return partial(stage.conductor.job_complete, job_id=str(stage.claim().job_id), outcome="completed")


@situation("job_complete", "where the kind has a limit and somebody waits")
def _complete_under_limit(stage: Stage) -> Call:
    stage.queue.ops.limit_kind(KIND, 1)
    claim = stage.claim()
    stage.create(2)
    stage.waits(stage.principal("other", PROJECT))
    return partial(stage.worker.complete, claim)


@situation("job_complete", "by a token")
def _complete_by_token(stage: Stage) -> Call:
    claim = stage.claim()
    return partial(stage.presented("worker").complete, claim)


@situation("job_complete", "repeated")
def _complete_repeated(stage: Stage) -> Call:
    return again(partial(stage.worker.complete, stage.claim()))


@situation("job_complete", "refused as job_not_found")
def _complete_missing(stage: Stage) -> Call:
    return refused("job_not_found", partial(stage.worker.job_complete, job_id=MISSING, outcome="completed"))


@situation("job_complete", "refused as job_not_claimed")
def _complete_queued(stage: Stage) -> Call:
    (job_id,) = stage.create()
    return refused("job_not_claimed", partial(stage.worker.job_complete, job_id=job_id, outcome="completed"))


@situation("job_complete", "refused as lease_expired")
def _complete_late(stage: Stage) -> Call:
    claim = stage.claim()
    stage.advance(LEASE)
    return refused("lease_expired", partial(stage.worker.complete, claim))


@situation("job_complete", "refused as job_already_terminal")
def _complete_failed(stage: Stage) -> Call:
    claim = stage.claim()
    stage.worker.fail(claim)
    return refused("job_already_terminal", partial(stage.worker.complete, claim))


# job_release and renew --------------------------------------------------------------------------------------------


@situation("job_release", "plain")
def _release(stage: Stage) -> Call:
    return partial(stage.worker.release, stage.claim())


@situation("job_release", "with a delay")
def _release_later(stage: Stage) -> Call:
    return partial(stage.worker.release, stage.claim(), delay_seconds=3600, reason="later")


@situation("job_release", "of the last attempt")
def _release_last_attempt(stage: Stage) -> Call:
    return partial(stage.worker.release, stage.last_attempt())


@situation("job_release", "while somebody waits for work")
def _release_for_a_waiter(stage: Stage) -> Call:
    claim = stage.claim()
    stage.waits(stage.principal("other", PROJECT))
    return partial(stage.worker.release, claim)


def _releasing(stage: Stage) -> Call:
    return partial(stage.worker.job_release, job_id=str(stage.claim().job_id), request_id=MINE)


SITUATIONS["job_release"]["under a request id of the caller"] = _releasing
SITUATIONS["job_release"]["repeated"] = lambda stage: again(_releasing(stage))


@situation("job_release", "refused as job_not_found")
def _release_missing(stage: Stage) -> Call:
    return refused("job_not_found", partial(stage.worker.job_release, job_id=MISSING))


@situation("job_release", "refused as job_not_claimed")
def _release_queued(stage: Stage) -> Call:
    (job_id,) = stage.create()
    return refused("job_not_claimed", partial(stage.worker.job_release, job_id=job_id))


@situation("renew", "plain")
def _renew(stage: Stage) -> Call:
    return partial(stage.worker.renew, stage.claim())


@situation("renew", "of the last attempt")
def _renew_last_attempt(stage: Stage) -> Call:
    return partial(stage.worker.renew, stage.last_attempt())


@situation("renew", "refused as lease_expired")
def _renew_late(stage: Stage) -> Call:
    claim = stage.claim()
    stage.advance(LEASE)
    return refused("lease_expired", partial(stage.worker.renew, claim))
