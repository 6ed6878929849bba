"""Read the exception handlers of a function from its bytecode.

No other module reads bytecode. It differs between Python versions, so test `except_clauses` on each new one.
"""

import dis
from collections.abc import Mapping
from contextlib import suppress
from enum import Enum, auto
from functools import lru_cache
from types import CodeType
from typing import Any

# The instructions that can occur in a list of exception classes, and in the first line of a `with` block.
_OPERAND_PREFIXES = ("LOAD", "PUSH_NULL", "CALL", "BUILD", "LIST", "BINARY", "COPY", "SWAP", "EXT")
_VARIABLE_PREFIXES = ("LOAD_GLOBAL", "LOAD_NAME", "LOAD_DEREF", "LOAD_FAST")


class Role(Enum):
    """What an instruction does with the exception that is being handled."""

    EXCEPT = auto()  # tests it against the classes of an `except` clause
    EXCEPT_STAR = auto()  # tests it against those of an `except*` clause
    END_EXCEPT_STAR = auto()  # raises again what no `except*` clause has matched
    EXIT_WITH = auto()  # passes it to a context manager's `__exit__`
    END_HANDLER = auto()  # drops it
    RERAISE = auto()
    RAISE_ANOTHER = auto()
    NONE = auto()


_ROLES = {
    "CHECK_EXC_MATCH": Role.EXCEPT,
    "CHECK_EG_MATCH": Role.EXCEPT_STAR,
    "WITH_EXCEPT_START": Role.EXIT_WITH,
    "POP_EXCEPT": Role.END_HANDLER,
    "RERAISE": Role.RERAISE,
}


class Code:
    """A function's instructions and its table of exception handlers. An *index* is an instruction's number."""

    def __init__(self, code: CodeType) -> None:
        bytecode: Any = dis.Bytecode(code)
        self._instructions: list[dis.Instruction] = list(bytecode)
        self._index_of = {instruction.offset: index for index, instruction in enumerate(self._instructions)}
        self._entries = bytecode.exception_entries

    def get_offset(self, index: int) -> int:
        """Return an instruction's offset, as in a traceback."""
        return self._instructions[index].offset

    def get_role(self, index: int) -> Role:
        """Return what an instruction does with the current exception."""
        instruction = self._instructions[index]
        if instruction.opname == "RAISE_VARARGS":
            return Role.RAISE_ANOTHER if instruction.arg else Role.RERAISE
        if instruction.argrepr == "INTRINSIC_PREP_RERAISE_STAR":
            return Role.END_EXCEPT_STAR
        return _ROLES.get(instruction.opname, Role.NONE)

    def find_handler(self, offset: int) -> int | None:
        """Return the index of the block that gets an exception at this offset. Skips the compiler's cleanup blocks."""
        for entry in self._entries:
            if entry.start <= offset < entry.end:
                index = self._index_of[entry.target]
                if self._instructions[index].opname == "PUSH_EXC_INFO":
                    return index
                return self.find_handler(entry.target)
        return None

    def list_successors(self, index: int) -> list[int]:
        """Return the indexes of the instructions that can run next."""
        instruction = self._instructions[index]
        successors = []
        if instruction.opcode in dis.hasjrel:
            successors.append(self._index_of[instruction.argval])
        always_jumps = instruction.opname.startswith("JUMP") and "_IF_" not in instruction.opname
        if not always_jumps:
            successors.append(index + 1)
        return successors

    def find_branches(self, test: int) -> tuple[int, int]:
        """Return the index of the body of the clause with this test, and that of the code after the clause."""
        jump = test
        while self._instructions[jump].opcode not in dis.hasjrel:
            jump += 1
        return jump + 1, self._index_of[self._instructions[jump].argval]

    def find_with_body(self, exit_index: int) -> int:
        """Return the index of the first instruction in a `with` block, given that of its `Role.EXIT_WITH`."""
        handler_offset = self.get_offset(exit_index - 1)
        return self._index_of[min(entry.start for entry in self._entries if entry.target == handler_offset)]

    def read_classes(self, end: int, variables: Mapping[str, Any]) -> list[type]:
        """Return the classes that the expression before an instruction mentions, alone or in a tuple or list."""
        classes = []
        for value in self._read_operands(end, variables):
            members = value if type(value) in (tuple, list) else [value]
            classes += [member for member in members if issubclass(type(member), type)]
        return classes

    def _read_operands(self, end: int, variables: Mapping[str, Any]) -> list[Any]:
        start = end
        while self._instructions[start - 1].opname.startswith(_OPERAND_PREFIXES):
            start -= 1
        values: list[Any] = []
        for instruction in self._instructions[start:end]:
            if instruction.opname.startswith(_VARIABLE_PREFIXES):
                names = instruction.argval if isinstance(instruction.argval, tuple) else [instruction.argval]
                values += map(variables.get, names)
            elif instruction.opname == "LOAD_ATTR" and values:
                with suppress(Exception):  # a property can raise anything
                    values.append(getattr(values.pop(), instruction.argval))
        return values


read_code = lru_cache(Code)
