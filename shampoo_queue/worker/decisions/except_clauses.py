"""Find out whether the code that caught an exception named its class.

Python does not record which clause caught an exception. But the traceback starts at the instruction where the exception
arrived in its last frame. From there, this module follows the `bytecode` through the frame's ``except``, ``except*``,
``finally`` and ``with`` blocks, and collects those in which the exception can have ended.
"""

from collections import ChainMap
from contextlib import suppress
from enum import Enum, auto
from types import FrameType
from typing import NamedTuple

from shampoo_queue.worker.decisions.bytecode import Role, read_code
from shampoo_queue.worker.decisions.tasks import Link, list_arrivals


class Catch(Enum):
    """What has caught an exception."""

    BY_NAME = auto()
    BROADLY = auto()
    UNKNOWN = auto()  # no clause: for example a context manager's `__exit__`, or an asyncio task that it has ended


def classify_catch(error: BaseException, family: type, route: list[Link]) -> Catch:
    """Return what has caught a raised exception. If both kinds of clause may have, the one that names it counts.

    Args:
        family: A clause catches by name if it lists this class or a subclass.
        route: What `trace_route` returned when the exception was created.
    """
    catch = Catch.UNKNOWN
    for stack, in_group in list_arrivals(error, route):
        for frame, offset in stack:
            walk = _Walk(frame, error, family, in_group=in_group)
            catches = walk.follow(offset)
            if Catch.BY_NAME in catches:
                return Catch.BY_NAME
            if catches:
                catch = Catch.BROADLY
                if not walk.can_leave:
                    break
    return catch


class _Step(NamedTuple):
    """A place that the exception can reach."""

    instruction: int  # its index
    catch: Catch | None = None  # how the clause that it is in has matched


class _Walk:
    """Follows one exception through one frame, along every branch."""

    def __init__(self, frame: FrameType, error: BaseException, family: type, *, in_group: bool = False) -> None:
        self._code = read_code(frame.f_code)
        self._variables = ChainMap(frame.f_locals, frame.f_globals, frame.f_builtins)
        self._family = family
        self._class = type(error)
        self._outer_class = ExceptionGroup if in_group else type(error)  # what a plain `except` sees
        self._catches: set[Catch] = set()
        self.can_leave = False  # whether some branch passes the exception on to the frame's caller

    def follow(self, offset: int) -> set[Catch]:
        """Return how the blocks match in which an exception that was raised at this offset can end."""
        steps = self._raise_at(offset)
        seen = set()
        while steps:
            step = steps.pop()
            if step not in seen:
                seen.add(step)
                steps += self._advance(step)
        return self._catches

    def _advance(self, step: _Step) -> list[_Step]:
        """Return the steps that can follow this one. There are none if the exception ends or leaves the frame."""
        offset = self._code.get_offset(step.instruction)
        match self._code.get_role(step.instruction):
            case Role.EXCEPT:
                return [self._test_clause(step, self._outer_class)]
            case Role.EXCEPT_STAR:
                return [self._test_clause(step, self._class)]
            case Role.END_EXCEPT_STAR:
                return self._end_or_raise(step.catch, offset)
            case Role.EXIT_WITH:
                return self._end_or_raise(step.catch or self._test_suppress(step), offset)
            case Role.END_HANDLER:  # without a match, this is a bare `except`, or a `return` in `finally`
                self._catches.add(step.catch or Catch.BROADLY)
                return []
            case Role.RERAISE:
                return self._raise_at(offset)
            case Role.RAISE_ANOTHER:
                # Do not record a broad clause, because it may pass the exception on, as with `raise error`.
                if step.catch is Catch.BY_NAME:
                    self._catches.add(step.catch)
                return []
            case Role.NONE:
                return [_Step(index, step.catch) for index in self._code.list_successors(step.instruction)]

    def _raise_at(self, offset: int) -> list[_Step]:
        handler = self._code.find_handler(offset)
        if handler is None:
            self.can_leave = True
            return []
        return [_Step(handler)]

    def _end_or_raise(self, catch: Catch | None, offset: int) -> list[_Step]:
        if catch is None:
            return self._raise_at(offset)
        self._catches.add(catch)
        return []

    def _test_clause(self, step: _Step, raised: type) -> _Step:
        """Return the step into a clause's body if it is the first to match, and otherwise the one past it."""
        body, after = self._code.find_branches(step.instruction)
        if step.catch is None:
            catch = self._match(raised, self._code.read_classes(step.instruction, self._variables))
            if catch:
                return _Step(body, catch)
        return _Step(after, step.catch)

    def _test_suppress(self, step: _Step) -> Catch | None:
        """Return how a `with` block catches the exception, if it is one of `contextlib.suppress`."""
        classes = self._code.read_classes(self._code.find_with_body(step.instruction), self._variables)
        if any(each is suppress for each in classes):
            return self._match(self._class, classes)
        return None

    def _match(self, raised: type, classes: list[type]) -> Catch | None:
        matching = [each for each in classes if each in raised.__mro__]
        if not matching:
            return None
        if any(self._family in each.__mro__ for each in matching):
            return Catch.BY_NAME
        return Catch.BROADLY
