"""Write down every call of a process as it is sent, and its answer as it comes, so that a killed one has told all.

It listens where every door passes: an operation's moves, and the replies to them. Repeats after a lost reply are the
wire's and lie in between.
"""

from __future__ import annotations

import itertools
import marshal
import os
import time
from collections.abc import Iterator
from math import inf
from pathlib import Path
from typing import Any, NamedTuple, Self

from shampoo_queue.client import Client, Ops, Shampoo
from shampoo_queue.contract.errors import ShampooError, ToolError
from shampoo_queue.operations.caller import Caller
from shampoo_queue.storage.commands import Operation, ScriptCall, Step, Stream, T

SCRIPTS = frozenset(
    (
        *("job_create", "jobs_create", "job_claim", "jobs_turn", "job_complete", "job_release", "job_renew"),
        *("job_get", "job_cancel", "lane_create", "lane_set_state", "lane_review", "lane_merge", "lane_list"),
    )
)
"""The moves that are judged."""


class Journal:
    """The file of one process. Each entry is written at once, by one system call, so that no kill loses it."""

    def __init__(self, path: Path) -> None:
        self._file = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
        self._numbers = itertools.count(1)

    def around(self, operation: Operation[T]) -> Operation[T]:
        """Run an operation as it is, and write down what it asks for and hears."""
        go_on, reply = operation.send, None
        while True:
            try:
                step = go_on(reply)
            except StopIteration as end:
                result: T = end.value
                return result
            step, sent = self._sent(step)
            try:
                reply = yield step
                go_on = operation.send
            except ShampooError as error:
                go_on, reply = operation.throw, error
            except BaseException as abandoned:
                go_on, reply = operation.throw, abandoned
                continue
            answers = reply if isinstance(step, list | Stream) and isinstance(reply, list) else itertools.repeat(reply)
            for number, answer in zip(sent, answers, strict=False):
                if number:
                    self._write((number, time.monotonic_ns(), _told(answer)))

    def _sent(self, step: Step) -> tuple[Step, list[int]]:
        """Write down the moves of a step; give the step to take, and the moves' numbers, 0 for what is not judged."""
        if isinstance(step, Stream):
            numbers: list[int] = []
            return Stream(self._streamed(step.calls, numbers)), numbers
        return step, [self._begin(one) for one in (step if isinstance(step, list) else [step])]

    def _streamed(self, moves: Iterator[ScriptCall], numbers: list[int]) -> Iterator[ScriptCall]:
        for move in moves:
            numbers.append(self._begin(move))
            yield move

    def _begin(self, move: Any) -> int:
        if not isinstance(move, ScriptCall) or move.script not in SCRIPTS:
            return 0
        number = next(self._numbers)
        self._write((number, time.monotonic_ns(), move.script, tuple(move.arguments)))
        return number

    def _write(self, entry: tuple[Any, ...]) -> None:
        os.write(self._file, marshal.dumps(entry))

    def close(self) -> None:
        os.close(self._file)


def _told(answer: Any) -> Any:
    """Give a reply as it is, a refusal's code, or None when nobody knows what became of the call."""
    if isinstance(answer, ToolError):
        return None if answer.code == "unavailable" else answer.code
    return None if isinstance(answer, BaseException) else list(answer)


class Recorded(Shampoo):
    """A queue whose clients, and operators' moves, are written down."""

    _journal: Journal

    @classmethod
    def open(cls, url: str, profile: str, journal: Path, **options: Any) -> Self:
        """Open a profile and write down into a file."""
        opened = cls.connect(url, profile=profile, **options)
        opened._journal = Journal(journal)
        opened.ops = Ops(opened.operator, profile, opened.execute)
        return opened

    def client(self, client_id: str, *, holder: str | None = None) -> Client:
        return Client(Caller(client_id, holder), self._run)

    def _run(self, operation: Operation[T]) -> T:
        return self.execute(self._journal.around(operation))


class Made(NamedTuple):
    """One call as a journal has it."""

    began: int
    ended: float
    script: str
    arguments: tuple[Any, ...]
    reply: Any


def read(path: Path) -> Iterator[Made]:
    """Read the calls of one journal.

    One without an answer has no end: it may take place long after its caller has given up, or was killed.
    """
    open_calls: dict[int, tuple[int, str, tuple[Any, ...]]] = {}
    with open(path, "rb") as file:
        while True:
            try:
                entry = marshal.load(file)
            except (EOFError, ValueError, TypeError):  # the end, or half an entry before it
                break
            if len(entry) == 4:
                open_calls[entry[0]] = entry[1:]
            else:
                began, script, arguments = open_calls.pop(entry[0])
                yield Made(began, inf if entry[2] is None else entry[1], script, arguments, entry[2])
    for began, script, arguments in open_calls.values():
        yield Made(began, inf, script, arguments, None)
