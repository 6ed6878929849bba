"""Shell syntax that makes a command succeed although its program has failed."""

from __future__ import annotations

import shlex
import subprocess

import pytest

from shampoo_queue.contract.errors import ConfigurationError
from shampoo_queue.shell.inspection import SHELL, check_foreground, describe_final_filter

# Commands that have an ampersand, a pipe or a filter's name, and that report their program's status all the same.
HARMLESS = [
    "a & b & wait",
    "a && b",
    "a &&> log b",
    "a > log 2>&1",
    "a || cat log",
    "a >| cat",
    "a 'b &> c' \"d &> e\" f\\&>g",
    "a 'b &'",
    "a b\\&",
    "a # b &> c &",
    "a # b | tail",
    "a 'b | tail -1'",
    "a b\\| tail",
    'a "$(b "c &> d")"',
    'a "$(b | head -1)"',
    "a `b | head -1`",
    "a <<END\nb &> c | tail &\nEND",
    "cat prompt | a",
    "a | tee log | grep ok",
    "a | tailor",
    "a | cat.sh",
    "a | tail; b",
    "a | tail && b",
    "set -o pipefail; a | tail",
    "set -euo pipefail\na | tail",
    "bash -o pipefail -c 'a &> log | tail'",
]


@pytest.mark.parametrize("command", HARMLESS)
def test_harmless_command_passes_in_silence(command: str) -> None:
    assert subprocess.call([SHELL, "-nc", command]) == 0
    check_foreground(command, "--exec")
    assert describe_final_filter(command, "--exec") is None


@pytest.mark.parametrize("command", ["if a &", "if a &> log", "if a | tail"])
def test_invalid_command_is_left_to_the_shell(command: str) -> None:
    check_foreground(command, "--check")
    assert describe_final_filter(command, "--check") is None


@pytest.mark.parametrize("command", ["a &", "a&", "a & b &\n", "a > log 2>&1 & # it's slow", "a '#' &"])
def test_final_ampersand_is_refused(command: str) -> None:
    with pytest.raises(ConfigurationError, match="--check must not end with '&'"):
        check_foreground(command, "--check")


@pytest.mark.parametrize("redirection", ["&> /dev/null", "&>>/dev/null", "'&>' &>/dev/null # it's quiet"])
def test_redirection_is_refused_exactly_if_the_shell_loses_the_status(redirection: str) -> None:
    command = f"false {redirection}"
    if subprocess.call([SHELL, "-c", command]) == 0:
        with pytest.raises(ConfigurationError, match="'> FILE 2>&1'"):
            check_foreground(command, "--exec")
    else:
        check_foreground(command, "--exec")


@pytest.mark.parametrize(
    ("command", "program"),
    [
        ("a | tail -50", "tail"),
        ("a 2>&1|tee -a log", "tee"),
        ('a | tee "log-$(date +%s)" >&2', "tee"),
        ("a | tee log-`date +%F`.txt \\\n  'log (1)'", "tee"),
        ("bash -o pipefail -c 'a' | tee log", "tee"),
        ("a | tee log | head;\n", "head"),
        ("a && b |\n  /bin/cat", "cat"),
        ("a | \\\n  cat # for a log; not for a terminal", "cat"),
    ],
)
def test_final_filter_gets_a_warning(command: str, program: str) -> None:
    assert f"--check ends with a pipe into {program}," in str(describe_final_filter(command, "--check"))


@pytest.mark.parametrize("command", ["a | head", "a | tee log | /usr/bin/head -n 5", "a | head -5 | tee log"])
def test_only_remedy_for_head_is_to_remove_the_pipe(command: str) -> None:
    assert str(describe_final_filter(command, "--check")).endswith(". Remove the pipe")


@pytest.mark.integration
@pytest.mark.parametrize("command", ["false | tail -50", "false | tee", "false | cat", "false '| head x' | cat"])
def test_remedy_for_a_final_filter_reports_the_failure(command: str) -> None:
    remedy = str(describe_final_filter(command, "--check")).rpartition(": ")[2]
    remedy = remedy.replace("'COMMAND'", shlex.quote(command))
    assert [subprocess.call([SHELL, "-c", each]) for each in (command, remedy)] == [0, 1]
