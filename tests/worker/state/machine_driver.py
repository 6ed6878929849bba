"""Steps the worker's state machine by hand, with scripted replies."""

from itertools import count
from typing import Any

from shampoo_queue.contract import JobClaimResult, Meta
from shampoo_queue.worker.handler_results import HandlerResult
from shampoo_queue.worker.handlers import Handler
from shampoo_queue.worker.state.commands import (
    Command,
    FinishAndClaim,
    Renew,
    Start,
    WaitForWork,
)
from shampoo_queue.worker.state.leases import Lease
from shampoo_queue.worker.state.machine import Settings, WorkerStateMachine
from shampoo_queue.worker.state.shared import SharedSlots
from shampoo_queue.worker.state.slots import Slots
from tests.worker.handlers import handle

_numbers = count(1)


def claim(kind: str = "k", expiries: int = 0) -> JobClaimResult:
    number = next(_numbers)
    meta = Meta(fence=number, project="p", expiries=expiries)
    return JobClaimResult(meta=meta, claimed=True, job_id=f"job-{number}", kind=kind, attempts=expiries + 1)


class Driver:
    """Steps a machine by hand, and collects its commands."""

    def __init__(
        self, *handlers: Handler, shared: SharedSlots | None = None, concurrency: int | None = None, **settings: Any
    ) -> None:
        self.now = 0.0
        shared = shared or SharedSlots(Slots(handlers or [Handler("k", handle)], concurrency, None))
        self.machine = WorkerStateMachine(shared, Settings(**settings), "waiter", lambda _: "", 0.0)
        self.commands: list[Command] = self.machine.step(self.now)

    def advance(self, seconds: float = 0.0) -> None:
        """Step at each time that the machine asks for, and renew what it wants renewed."""
        end = self.now + seconds
        self.commands += self.machine.step(self.now)
        while self.now < end:
            for renewal in self.take(Renew):
                self.machine.jobs.renewed(renewal.leases, [None] * len(renewal.leases), self.now, self.now)
            self.now = min(end, self.machine.wake_at)
            self.commands += self.machine.step(self.now)

    def take[C](self, command_type: type[C]) -> list[C]:
        taken: list[C] = [command for command in self.commands if isinstance(command, command_type)]
        self.commands = [command for command in self.commands if not isinstance(command, command_type)]
        return taken

    def reply(self, *claims: JobClaimResult, suspects_due_seconds: float = 0.0) -> FinishAndClaim:
        """Answer the only new call, and return it."""
        (command,) = self.take(FinishAndClaim)
        self.answer(command, *claims, suspects_due_seconds=suspects_due_seconds)
        return command

    def answer(self, command: FinishAndClaim, *claims: JobClaimResult, suspects_due_seconds: float = 0.0) -> None:
        """Accept a call's outcomes, and register the worker if it has room left."""
        waits = command.spec and command.waiter and len(claims) < command.spec.count
        results: list[Any] = [None] * len(command.outcomes)
        reply = (results, list(claims), None, 8.0 if waits else None, suspects_due_seconds)
        self.machine.call_returned(command, reply, self.now)
        self.advance()

    def start(self, *claims: JobClaimResult) -> list[Lease]:
        """Answer with these claims, and begin the handlers that the machine starts."""
        self.reply(*claims)
        leases = [lease for command in self.take(Start) for lease in command.leases]
        for lease in leases:
            lease.begin(self.now)
        return leases

    def finish(self, lease: Lease) -> None:
        self.machine.jobs.handler_returned(lease, HandlerResult("complete"), self.now)
        self.advance()

    def wake(self) -> None:
        assert len(self.take(WaitForWork)) == 1
        self.machine.wait_ended(True, self.now)
        self.advance()
