"""Apply the age limits of profiles that nobody writes to. Steps are atomic, so several servers need no lock."""

import asyncio
from contextlib import suppress
from functools import cache

from shampoo_queue.client.periodic import ListProfiles, PeriodicTask
from shampoo_queue.contract.errors import ShampooError
from shampoo_queue.operations.calls.caller import Operator
from shampoo_queue.operations.manage.retention import Retention
from shampoo_queue.storage.protocol import Operation
from shampoo_queue.util.clock import now

INTERVAL_SECONDS = 60.0
PASS_SECONDS = 1.0  # the time limit of a pass over one profile; the next pass continues with what is left


class RetentionTask(PeriodicTask):
    """Runs retention steps for one profile."""

    def __init__(self, profile: str) -> None:
        super().__init__(f"apply the retention limits of profile {profile}", INTERVAL_SECONDS)
        self._profile = profile

    def once(self) -> Operation[list[str]]:
        """Run steps until the profile is within its limits or the time is up."""
        retention = Retention(Operator("retention"), self._profile)
        deadline = now() + PASS_SECONDS
        step = yield from retention.prune_step()
        while step.status == "more" and now() < deadline:
            step = yield from retention.prune_step()
        if step.status == "failed":
            return [f"cannot {self._action}: {step.error}"]
        return []


async def run_retention(list_profiles: ListProfiles) -> None:
    """Run a pass for every listed profile once a minute, one profile at a time, until cancelled."""
    get_task = cache(RetentionTask)
    while True:
        await asyncio.sleep(INTERVAL_SECONDS)
        with suppress(ShampooError):
            for profile, queue in (await list_profiles()).items():
                await get_task(profile).poll_async(queue.execute)
