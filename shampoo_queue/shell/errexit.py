"""Find the steps that a command's own `set -e` applies to, because the shell cannot tell it from the worker's `-e`.

As in bash, it lasts until its subshell ends, and applies in the functions that are called, but not in a substitution.
One that only may have run counts too. `set +e` needs no attention, because the shell then goes on by itself.
"""

import re
from dataclasses import dataclass, field
from enum import IntEnum

from shampoo_queue.shell.syntax import BUILTIN_PREFIX, LOOPS, Command, Pipeline, Script, unquote

_OTHER_OPTION = r"(?:[-+](?=\w*o)\w++ \w[\w-]*+ |[-+]\w++ )"  # such as `-u` or `-o pipefail`, but not `--`
_SETS_ERREXIT = re.compile(
    rf"{BUILTIN_PREFIX}(?:set {_OTHER_OPTION}*?(?:-\w*e|-\w*o errexit)|shopt (?:-so|-os|-s -o|-o -s) (?:\S+ )*errexit)"
)


class Reach(IntEnum):
    """How much of a step the command's own `set -e` applies to."""

    NONE = 0
    SUBSHELL = 1  # only a subshell inside the step
    STEP = 2


@dataclass
class _Part:
    """A stage of a step, or else a substitution."""

    start: int
    end: int
    step: Pipeline | None = None
    command: Command | None = None
    parts: list[_Part] = field(default_factory=list)


def find_reach(script: Script) -> dict[Pipeline, Reach]:
    """Return the reach for each step. In a function, it is the widest of all calls."""
    if not any(_SETS_ERREXIT.match(command.unquoted) for command in script.commands):
        return dict.fromkeys(script.pipelines, Reach.NONE)
    return dict.fromkeys(script.pipelines, Reach.STEP) | _Walk(script).run()


def _nest(root: _Part, parts: list[_Part]) -> None:
    """Add each part to the smallest one around it."""
    around = [root]
    for part in sorted(parts, key=lambda part: (part.start, -part.end)):
        while around[-1].end < part.end:
            around.pop()
        around[-1].parts.append(part)
        around.append(part)


def _list_indirect_functions(script: Script) -> set[str]:
    """Return the functions that a variable may name, as in ``"handle_$kind"``, or in the ``"$@"`` of ``retry f``."""
    programs = {unquote(command.program) for command in script.commands}
    arguments = {unquote(word.text) for command in script.commands for word in command.words[1:]}
    return {name for name in script.functions if name not in programs or name in arguments}


class _Walk:
    """A visit to the steps in the order in which they run. ``is_set`` says whether the command has set `-e` by then."""

    def __init__(self, script: Script) -> None:
        stages = [_Part(stage.start, stage.end, step, stage) for step in script.pipelines for stage in step.stages]
        self._root = _Part(0, len(script.text))
        _nest(self._root, stages + [_Part(inside.start, inside.stop) for inside in script.substitutions])
        self._functions = script.functions
        self._definitions = {part.end: part for part in stages if part.command and part.command.keyword == "function"}
        self._indirect = _list_indirect_functions(script)
        self._calls: dict[tuple[str, bool], Reach] = {}
        self._reach: dict[Pipeline, Reach] = {}

    def run(self) -> dict[Pipeline, Reach]:
        """Return the reach for each step, except those in a function for which no call was found."""
        self._visit_inside(self._root, is_set=False)
        return self._reach

    def _visit_inside(self, outer: _Part, *, is_set: bool) -> Reach:
        reach = Reach.STEP if is_set else Reach.NONE
        for part in outer.parts:
            reach = max(reach, self._visit(part, is_set=reach is Reach.STEP))
        return reach

    def _visit(self, part: _Part, *, is_set: bool) -> Reach:
        step, command = part.step, part.command
        if not step or not command:
            return min(self._visit_inside(part, is_set=False), Reach.SUBSHELL)
        if command.keyword == "function":
            return Reach.NONE
        reach = self._visit_inside(part, is_set=is_set)
        if command.keyword in LOOPS and reach is Reach.STEP and not is_set:  # the loop's next turn
            self._visit_inside(part, is_set=True)
        if _SETS_ERREXIT.match(command.unquoted):
            reach = Reach.STEP
        reach = max([reach, *(self._call(name, is_set=is_set) for name in self._list_called(command.program))])
        if not is_set and (command.keyword == "(" or len(step.stages) > 1 or step.is_background):
            reach = min(reach, Reach.SUBSHELL)
        self._reach[step] = max(reach, self._reach.get(step, reach))
        return reach

    def _list_called(self, program: str) -> set[str]:
        if "$" in program or program == "eval":
            return self._indirect
        return self._functions.keys() & {unquote(program)}

    def _call(self, name: str, *, is_set: bool) -> Reach:
        if (name, is_set) not in self._calls:
            self._calls[name, is_set] = Reach.NONE  # for a function that calls itself
            body = self._functions[name].body
            reach = self._visit_inside(self._definitions[body.end], is_set=is_set)
            self._calls[name, is_set] = min(reach, Reach.SUBSHELL) if body.keyword == "(" else reach
        return self._calls[name, is_set]
