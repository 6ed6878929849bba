"""A command's own `set -e` ends it at a failed step, although that step's status is read."""

import pytest

from shampoo_queue.shell.pipefail import check_pipes
from tests.shell.commands import BASHES, FUNCTIONS, run, run_plainly, shell  # noqa: F401

SETTINGS = [
    "set -e",
    "set -ue",
    "set -u -e",
    "set -o errexit",
    "set -uo errexit",
    "set -o nounset -o errexit",
    "set +o noglob -e -- a",
    "'set' \"-e\"",
    "set \\\n  -o 'errexit'",
    "command set -e",
    "eval 'set -e'",
    "[ a ] && set -e",
    "{ set -e; }",
    "strict() { set -e; }; strict",
    "set +e; set -e",
]
BASH_SETTINGS = ["set -Eeuo pipefail", "set -o pipefail -e", "builtin set -e", "shopt -so errexit"]
# These have no `set -e`, or undo it.
OTHER_SETTINGS = [
    "set -u",
    "set -o nounset",
    "set -- -e",
    "set -u -- -o errexit",
    "set -u a -e",
    "set -e; set +e",
    "set -o errexit; set +o errexit",
    "echo set -e # set -e",
    "copy <<END\nset -e\nEND",
]
# Each ends at `dump`.
ENDING = [
    "set -e; dump; a=$?",
    "set -e; true && dump; echo $?",
    "set -e; false || dump; echo $?",
    "set -e; dump; echo $(echo $?)",
    "set -e; dump; copy <<END\n$?\nEND",
    "set -e; echo a | dump; echo $?",
    "set -e; dump | copy; a=$?",
    "set -e; (dump; echo more); echo $?",
    "set -e; exec 3>&1; a=$(dump >&3); echo $?",
    "set -e; check() { echo $?; }; dump; check",
    "f() { dump; echo $?; }; set -e; f",
    "f() { $1; echo $? >&2; }; set -e; a=$(f true); f dump",
    'f() { dump; echo $?; }; call() { "$@"; }; set -e; call f',
    "on_a() { dump; echo $?; }; kind=a; set -e; on_$kind",
    "on_a() { set -e; dump; echo more; }; kind=a; on_$kind; echo $?",
    "if true; then f() { dump; echo $?; }; else f() { :; }; fi; set -e; f",
    "f() { [ $1 = 0 ] || f 0; dump; echo $?; }; set -e; f 1",
    "f() { set -e; dump; echo more; }; f; echo $?",
    "for step in true dump; do $step; a=$?; set -e; done",
    "(set -e; dump; echo $?)",
    # Bash would go on, but the place of the `set -e` does not matter.
    "dump; echo $?; set -e",
    "(set -e; dump; echo more); echo $?",
]
# Each prints `half`, and then the status of `dump`.
GOING_ON = [
    "set -e; set +e; dump; a=$?; set -e; echo $a",
    "set -e; dump || echo $?",
    "set -e; dump && :; echo $?",
    "set -e; dump && echo no; echo $?",
    "set -e; f() { dump; echo $?; }; f || :",
    "set -e; set +e; dump | copy; a=$?; echo $a",
    # Substitutions and traps.
    'set -e; a=$(dump; echo $?); echo "$a"',
    'set -e; a=`dump; echo $?`; echo "$a"',
    'set -e; a=$(if true; then (dump); echo $?; fi); echo "$a"',
    'set -e; f() { dump; echo $?; }; a=$(f); echo "$a"',
    "set -e; copy <<END\n$(dump; echo $?)\nEND",
    "set -e; f() { dump; echo $?; }; trap f EXIT",
    # Only the subshell ends.
    "set +e; (set -e; dump; echo more); a=$?; false; echo $a",
    "set +e; true && (set -e; dump; echo $?); echo $?",
    "set +e; (set -e; copy; dump; echo more) <<END; echo $?\nEND",
    "set +e; (set -e; (dump; echo more); echo $?); echo $?",
    "set +e; (set -e; dump; echo more) | copy; a=$?; echo $a",
    "set +e; exec 3>&1; a=$(set -e; dump >&3; echo more); echo $?",
    "set +e; f() ( set -e; dump; echo more ); f; echo $?",
    "set +e; f() { set -e; dump; echo more; }; (f); echo $?",
    'set +e; f() { dump; echo $?; echo more; }; strictly() ( set -e; "$@" ); strictly f; echo $?',
    "set +e; f() { (set -e; dump; echo more); return $?; }; f; echo $?",
]


@pytest.mark.parametrize("setting", SETTINGS)
def test_printing_the_status_excuses_no_step(setting: str) -> None:
    assert run(f'{FUNCTIONS}{setting}\ndump; echo "exit $?"')[:2] == (3, b"half\n")


@pytest.mark.parametrize("shell", BASHES, indirect=True)
@pytest.mark.parametrize("setting", BASH_SETTINGS)
def test_reading_the_statuses_of_a_pipe_excuses_no_step(setting: str) -> None:
    assert run(f"{FUNCTIONS}{setting}; true | dump; echo ${{PIPESTATUS[1]}}")[:2] == (3, b"half\n")


@pytest.mark.parametrize("setting", OTHER_SETTINGS)
def test_step_is_excused_where_the_setting_does_not_apply(setting: str) -> None:
    text = f'{FUNCTIONS}{setting}\ndump; echo "exit $?"'
    assert run(text) == run_plainly(text)


@pytest.mark.parametrize("command", ENDING)
def test_failed_step_ends_the_command(command: str) -> None:
    assert run(f"{FUNCTIONS}{command}\necho next")[:2] == (3, b"half\n")


@pytest.mark.parametrize("command", GOING_ON)
def test_command_gets_the_status(command: str) -> None:
    assert run(FUNCTIONS + command) == (0, b"half\n3\n", b"", None)


@pytest.mark.parametrize("shell", BASHES, indirect=True)
@pytest.mark.parametrize(
    "command",
    [
        "set -x; (set -e; dump; echo more); echo $?",
        "trap 'echo failed' ERR; (set -e; dump; echo more); echo $?",
        "f() { (set -e; dump; echo more); echo $?; }; f; export -f f dump; bash -c f",
    ],
)
def test_subshell_with_its_own_setting_runs_as_in_bash(command: str) -> None:
    text = f"{FUNCTIONS}set +e; {command}"
    check_pipes(text, "--exec")
    assert run(text) == run_plainly(text)
