"""Read and validate a plan."""

import hashlib
import re
import tomllib
from contextlib import suppress
from dataclasses import dataclass, replace
from graphlib import CycleError, TopologicalSorter
from pathlib import Path
from typing import Any

from shampoo_queue.conductor.agents import Commands
from shampoo_queue.contract import limit, safe_name
from shampoo_queue.contract.errors import ConfigurationError
from shampoo_queue.contract.strict_json import TOO_DEEP, is_too_deep
from shampoo_queue.contract.text import NO_CONTROLS, SHORT_ID_LENGTH, name_odd_character
from shampoo_queue.util import git
from shampoo_queue.util.reading import read_file

MAX_TASKS = 50
DEFAULT_ROUNDS = 5
MAX_ROUNDS = 10
MAX_NAME_IN_KIND = 40
STEPS = ("code", "check", "review")
PLAN_KEYS = ("repo", "base", "target", "rounds", *STEPS, "tasks")
TASK_KEYS = ("prompt", "after", *STEPS)

_NAME = re.compile(r"\w[\w.-]{0,63}", re.ASCII)
_KEY_PART = r"""[ \t]*+ (?: [\w-]++ | "(?:[^"\\\n]|\\.)*+" | '[^'\n]*+' ) [ \t]*+"""
_DEEP_KEY = re.compile(rf"(?: \. {_KEY_PART} ){{{limit('nesting')}}}", re.VERBOSE | re.ASCII)


@dataclass(frozen=True)
class Task:
    """A task, with the job kind of each step. `check` is None if it is skipped, and `review` if it is manual.

    `names_check` says whether the plan's file gives the check's kind, for this task or for all.
    """

    name: str
    prompt: str
    after: tuple[str, ...] = ()
    code: str = "code"
    check: str | None = "check"
    review: str | None = "review"
    names_check: bool = False


@dataclass(frozen=True)
class Plan:
    """A valid plan. `repo` is a URL or an absolute path, and each task comes after those that it depends on.

    It has `commands` if the conductor runs its own workers.
    """

    name: str
    repo: str
    base: str
    target: str
    rounds: int
    tasks: tuple[Task, ...]
    commands: Commands | None = None

    @property
    def branch_prefix(self) -> str:
        """The start of the name of every task's branch."""
        return f"lanes/{self.name}/"

    def branch(self, task: Task) -> str:
        """Return the name of a task's branch."""
        return self.branch_prefix + task.name

    def require_named_checks(self, commands: Commands) -> None:
        """Raise `ConfigurationError` if a task names a check for which there is no command."""
        for task in self.tasks:
            if task.names_check and not (commands.check or "").strip():
                raise ConfigurationError(
                    f"task {task.name!r} needs the check {task.check!r}: give its command as --check, or set "
                    "check = false to merge the task without one"
                )

    def with_commands(self, commands: Commands, quorum_id: str) -> Plan:
        """Return the plan with kinds that no other plan or worker uses, such as `code.search.1a2b3c4d`.

        A step without a command is skipped or manual, as is one that the plan's file turns off.
        """
        suffix = f"{self.name[:MAX_NAME_IN_KIND]}.{quorum_id[:SHORT_ID_LENGTH]}"
        # Put a hash of the check command into its job kind, so that a task is checked again if the command changes.
        check_digest = hashlib.sha256(repr(commands.check).encode()).hexdigest()[:SHORT_ID_LENGTH]
        tasks = []
        for task in self.tasks:
            check = f"check.{suffix}.{check_digest}" if task.check and commands.check else None
            review = f"review.{suffix}" if task.review and commands.review else None
            tasks.append(replace(task, code=f"code.{suffix}", check=check, review=review))
        return replace(self, tasks=tuple(tasks), commands=commands)


def load_plan(path: Path) -> Plan:
    """Read a plan from a TOML file. A relative `repo` starts at the file's directory.

    Raises:
        ConfigurationError: The file is unreadable or invalid. The message names the task and the key.
    """
    text = read_file(path, "plan_file")
    try:
        return _parse_plan(_parse_toml(text), path)
    except ConfigurationError as error:
        raise ConfigurationError(f"{path}: {error}") from None
    except ValueError as error:  # also from `int`, which limits how many digits it parses
        character = name_odd_character(_find_character(text, error))
        raise ConfigurationError(f"{path} is not valid TOML: {error}{character}") from None


def _find_character(text: str, error: ValueError) -> str:
    """Return the character at which tomllib has stopped, if its message says where."""
    place = re.search(r"line (\d+), column (\d+)\)$", str(error))
    if not place:
        return ""
    line = text.replace("\r\n", "\n").split("\n", int(place[1]))[int(place[1]) - 1]
    return line[int(place[2]) - 1 :][:1]


def _parse_toml(text: str) -> dict[str, Any]:
    # Look for a key with too many dots first, because tomllib's memory grows with the square of their number.
    if not _DEEP_KEY.search(text):
        with suppress(RecursionError):
            table = tomllib.loads(text)
            if not is_too_deep(table):
                return table
    raise ConfigurationError(f"it is {TOO_DEEP}")


def _parse_plan(table: dict[str, Any], path: Path) -> Plan:
    _check_keys(table, PLAN_KEYS)
    _check_name(path.stem, "file name")
    if "repo" not in table:
        raise ConfigurationError('repo is missing: put repo = "." or a URL at the top, before [tasks]')
    repo = git.check_repo(_read_location(table, "repo"), path.parent)
    if len(repo) > limit("git_location"):
        raise ConfigurationError(f"repo must be at most {limit('git_location')} characters as an absolute path")
    base = git.check_branch(_read_location(table, "base", "main"), "base")
    target = git.check_branch(_read_location(table, "target", path.stem), "target")
    if target.partition("/")[0] == "lanes":
        raise ConfigurationError("target must not be 'lanes' or start with 'lanes/', where the tasks' branches are")
    rounds = table.get("rounds", DEFAULT_ROUNDS)
    if type(rounds) is not int or not 1 <= rounds <= MAX_ROUNDS:
        raise ConfigurationError(f"rounds must be an integer from 1 to {MAX_ROUNDS}")
    kinds = _read_kinds(table, {step: step for step in STEPS})
    entries = table.get("tasks")
    if not isinstance(entries, dict) or not 1 <= len(entries) <= MAX_TASKS:
        raise ConfigurationError(f"tasks must be a table of 1 to {MAX_TASKS} tasks")
    tasks = {}
    for name in entries:
        try:
            tasks[name] = _parse_task(name, entries, kinds, names_check="check" in table)
        except ConfigurationError as error:
            raise ConfigurationError(f"task {safe_name(name)}: {error}") from None
    return Plan(path.stem, repo, base, target, rounds, _sort_tasks(tasks))


def _parse_task(name: str, entries: dict[str, Any], default_kinds: dict[str, Any], *, names_check: bool) -> Task:
    _check_name(name, "name")
    if sum(other.lower() == name.lower() for other in entries) > 1:
        raise ConfigurationError("its name must differ from the others in more than case, which Git may ignore")
    table = entries[name]
    if not isinstance(table, dict):
        raise ConfigurationError('it must be a table, such as { prompt = "..." }')
    _check_keys(table, TASK_KEYS)
    prompt = table.get("prompt")
    if not isinstance(prompt, str) or not prompt.strip() or "\0" in prompt or len(prompt.encode()) > limit("note"):
        raise ConfigurationError(f"prompt must be text of 1 to {limit('note'):,} bytes, without NUL")
    after = table.get("after", [])
    if not isinstance(after, list):
        raise ConfigurationError("after must be a list of task names")
    for other in after:
        if not isinstance(other, str) or other not in entries:
            raise ConfigurationError(f"after names {safe_name(other)}, which is not a task of this plan")
    kinds = _read_kinds(table, default_kinds)
    names_check = (names_check or "check" in table) and kinds["check"] is not None
    return Task(name, prompt, tuple(after), **kinds, names_check=names_check)


def _read_kinds(table: dict[str, Any], defaults: dict[str, Any]) -> dict[str, Any]:
    kinds = defaults | {step: table[step] for step in STEPS if step in table}
    if kinds["check"] is False:
        kinds["check"] = None
    if isinstance(kinds["review"], str) and kinds["review"].lower() == "manual":
        kinds["review"] = None
    alternatives = {"code": "", "check": ", or false", "review": ', or "manual"'}
    for step, kind in kinds.items():
        is_kind = isinstance(kind, str) and 1 <= len(kind) <= limit("kind") and re.fullmatch(NO_CONTROLS, kind)
        if kind is not None and not is_kind:
            raise ConfigurationError(
                f"{step} must be a job kind of 1 to {limit('kind')} characters{alternatives[step]}"
            )
    return kinds


def _read_location(table: dict[str, Any], key: str, default: str | None = None) -> str:
    value = table.get(key, default)
    if not isinstance(value, str) or not 1 <= len(value) <= limit("git_location"):
        raise ConfigurationError(f"{key} must be a string of 1 to {limit('git_location')} characters")
    return value


def _check_keys(table: dict[str, Any], known: tuple[str, ...]) -> None:
    for key in table:
        if key not in known:
            raise ConfigurationError(f"unknown key {safe_name(key)}: the keys are {', '.join(known)}")


def _check_name(name: str, label: str) -> None:
    if not _NAME.fullmatch(name):
        raise ConfigurationError(
            f"invalid {label} {safe_name(name)}: it becomes part of a branch's name, so use up to 64 letters, digits, "
            "'_', '-' and '.', starting with a letter or digit"
        )
    git.check_ref(name, label)


def _sort_tasks(tasks: dict[str, Task]) -> tuple[Task, ...]:
    graph = {name: task.after for name, task in tasks.items()}
    try:
        return tuple(tasks[name] for name in TopologicalSorter(graph).static_order())
    except CycleError as error:
        cycle = error.args[1][::-1]
        raise ConfigurationError(f"task {safe_name(cycle[0])}: after forms a cycle: {' after '.join(cycle)}") from None
