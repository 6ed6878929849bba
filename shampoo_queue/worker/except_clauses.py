"""Find out whether the code that caught an exception named its class.

Python does not record which clause caught an exception. But the traceback starts at the instruction where the exception
arrived in its last frame. From there, this module follows the bytecode through the frame's ``except``, ``except*``,
``finally`` and ``with`` blocks, and collects those in which the exception can have ended.

No other module reads bytecode. It differs between Python versions, so run this module's tests on each new one.
"""

from __future__ import annotations

import asyncio
import dis
from collections import ChainMap
from collections.abc import Iterator, Sequence
from contextlib import suppress
from enum import Enum, auto
from functools import lru_cache
from types import CodeType, FrameType
from typing import Any

Position = tuple[FrameType, int]  # a frame, and the offset of an instruction in it

# The instructions that can occur in a list of exception classes, and in the first line of a `with` block.
_OPERAND_PREFIXES = ("LOAD", "PUSH_NULL", "PRECALL", "CALL", "BUILD", "LIST", "BINARY", "COPY", "SWAP", "BEFORE", "EXT")
_VARIABLE_PREFIXES = ("LOAD_GLOBAL", "LOAD_NAME", "LOAD_DEREF", "LOAD_FAST")


class Catch(Enum):
    """What has caught an exception."""

    BY_NAME = auto()
    BROADLY = auto()
    UNKNOWN = auto()  # no clause: for example a context manager's `__exit__`, or an asyncio task that it has ended


def classify_catch(error: BaseException, family: type, task_groups: Sequence[Position] = ()) -> Catch:
    """Return what has caught a raised exception. If both kinds of clause may have, the broad one counts.

    Args:
        family: A clause catches by name if it lists this class or a subclass.
        task_groups: What `locate_task_groups` returned when the exception was created.
    """
    last = error.__traceback__
    assert last is not None
    catches = _Walk(last.tb_frame, error, family).follow(last.tb_lasti)
    for frame, offset in task_groups:
        catches = catches or _Walk(frame, error, family, in_group=True).follow(offset)
    if Catch.BROADLY in catches:
        return Catch.BROADLY
    return Catch.BY_NAME if catches else Catch.UNKNOWN


def locate_task_groups() -> list[Position]:
    """Return where the owners of the current task's `asyncio.TaskGroup`, and of those around it, wait, innermost first.

    An exception that ends this task arrives there inside an `ExceptionGroup`, which its own traceback does not show.
    """
    try:
        task = asyncio.current_task()
    except RuntimeError:  # no event loop
        return []
    positions: list[Position] = []
    while task := _find_group_owner(task):
        stack = []
        coroutine: Any = task.get_coro()
        while frame := getattr(coroutine, "cr_frame", None):
            stack.append((frame, frame.f_lasti))
            coroutine = coroutine.cr_await
        positions += reversed(stack)
    return positions


def _find_group_owner(task: asyncio.Task[Any] | None) -> asyncio.Task[Any] | None:
    """Use private attributes, because asyncio has no public way from a task to its group."""
    for callback, _context in getattr(task, "_callbacks", None) or ():
        group = getattr(callback, "__self__", None)
        if isinstance(group, asyncio.TaskGroup):
            return getattr(group, "_parent_task", None)
    return None


class _Code:
    """A function's instructions and its table of exception handlers. An *index* is a position in ``instructions``."""

    def __init__(self, code: CodeType) -> None:
        bytecode: Any = dis.Bytecode(code)
        self.instructions: list[dis.Instruction] = list(bytecode)
        self.index_of = {instruction.offset: index for index, instruction in enumerate(self.instructions)}
        self._entries = bytecode.exception_entries

    def find_handler(self, offset: int) -> int | None:
        """Return the index of the block that gets an exception at this offset. Skips the compiler's cleanup blocks."""
        for entry in self._entries:
            if entry.start <= offset < entry.end:
                index = self.index_of[entry.target]
                return index if self.instructions[index].opname == "PUSH_EXC_INFO" else self.find_handler(entry.target)
        return None

    def find_body(self, handler: int) -> int:
        """Return the index of the first instruction that a handler protects."""
        offset = self.instructions[handler].offset
        return self.index_of[min(entry.start for entry in self._entries if entry.target == offset)]

    def find_jump(self, start: int) -> int:
        """Return the index of the next jump."""
        return next(i for i in range(start, len(self.instructions)) if self.instructions[i].opcode in dis.hasjrel)


_read_code = lru_cache(_Code)


class _Walk:
    """Follows one exception through one frame. A *step* is an index, and how its clause has matched, if it has."""

    def __init__(self, frame: FrameType, error: BaseException, family: type, *, in_group: bool = False) -> None:
        self._code = _read_code(frame.f_code)
        self._variables = ChainMap(frame.f_locals, frame.f_globals, frame.f_builtins)
        self._family = family
        self._class = type(error)
        self._outer_class = ExceptionGroup if in_group else type(error)  # what a plain `except` sees
        self._catches: set[Catch] = set()

    def follow(self, offset: int) -> set[Catch]:
        """Return how the blocks match in which an exception that was raised at this offset can end."""
        steps = list(self._propagate(offset))
        seen = set()
        while steps:
            step = steps.pop()
            if step not in seen:
                seen.add(step)
                steps += self._advance(*step)
        return self._catches

    def _propagate(self, offset: int) -> Iterator[tuple[int, Catch | None]]:
        handler = self._code.find_handler(offset)
        if handler is not None:
            yield handler, None

    def _advance(self, index: int, catch: Catch | None) -> Iterator[tuple[int, Catch | None]]:
        """Yield the steps that can follow this one, and record it if the exception ends here."""
        instruction = self._code.instructions[index]
        name = instruction.opname
        ends_except_star = "PREP_RERAISE_STAR" in name or instruction.argrepr == "INTRINSIC_PREP_RERAISE_STAR"
        if name in ("CHECK_EXC_MATCH", "CHECK_EG_MATCH"):
            yield self._test_clause(index, catch)
        elif name == "WITH_EXCEPT_START" or ends_except_star:
            catch = catch or (None if ends_except_star else self._test_suppress(index - 1))
            if catch:
                self._catches.add(catch)
            else:
                yield from self._propagate(instruction.offset)
        elif name == "POP_EXCEPT":  # without a match, this is a bare `except`, or a `return` in `finally`
            self._catches.add(catch or Catch.BROADLY)
        elif name == "RERAISE" or (name == "RAISE_VARARGS" and not instruction.arg):
            yield from self._propagate(instruction.offset)
        elif name == "RAISE_VARARGS":
            # The block raises another exception. Do not record a broad one, or an `assert` in a rollback would outweigh
            # the clause further out that names the exception.
            if catch is Catch.BY_NAME:
                self._catches.add(catch)
        else:
            if instruction.opcode in dis.hasjrel:
                yield self._code.index_of[instruction.argval], catch
            if "_IF_" in name or not name.startswith("JUMP"):
                yield index + 1, catch

    def _test_clause(self, index: int, catch: Catch | None) -> tuple[int, Catch | None]:
        """Return the step into a clause's body if it is the first to match, and otherwise the one past it."""
        instructions = self._code.instructions
        raised = self._class if instructions[index].opname == "CHECK_EG_MATCH" else self._outer_class
        jump = self._code.find_jump(index)
        if catch is None and (match := self._match(raised, self._read_operands(index))):
            return jump + 1, match
        return self._code.index_of[instructions[jump].argval], catch

    def _test_suppress(self, handler: int) -> Catch | None:
        operands = self._read_operands(self._code.find_body(handler))
        if any(operand is suppress for operand in operands):
            return self._match(self._class, operands)
        return None

    def _match(self, raised: type, operands: list[type]) -> Catch | None:
        matching = [each for each in operands if each in raised.__mro__]
        if not matching:
            return None
        return Catch.BY_NAME if any(self._family in each.__mro__ for each in matching) else Catch.BROADLY

    def _read_operands(self, end: int) -> list[type]:
        """Return the classes that the expression before an instruction mentions, alone or in a tuple or list."""
        start = end
        while self._code.instructions[start - 1].opname.startswith(_OPERAND_PREFIXES):
            start -= 1
        values: list[Any] = []
        for instruction in self._code.instructions[start:end]:
            if instruction.opname.startswith(_VARIABLE_PREFIXES):
                names = instruction.argval if isinstance(instruction.argval, tuple) else [instruction.argval]
                values += map(self._variables.get, names)
            elif instruction.opname in ("LOAD_ATTR", "LOAD_METHOD") and values:
                with suppress(Exception):  # a property can raise anything
                    values.append(getattr(values.pop(), instruction.argval))
        groups = [value if type(value) in (tuple, list) else [value] for value in values]
        return [each for group in groups for each in group if issubclass(type(each), type)]
