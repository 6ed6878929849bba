"""Shell syntax that makes a command succeed although its program has failed."""

import pytest

from shampoo_queue.contract.errors import ConfigurationError
from shampoo_queue.shell.inspection import check_foreground
from shampoo_queue.shell.pipefail import check_pipes
from tests.shell.commands import run_plainly, shell  # noqa: F401

# Commands that have an ampersand, and that report their program's status all the same.
HARMLESS = [
    "a & b & wait",
    "a && b",
    "a &&> log b",
    "a > log 2>&1",
    "a 'b &> c' \"d &> e\" f\\&>g",
    "a 'b &'",
    "a b\\&",
    "a # b &> c &",
    'a "$(b "c &> d")"',
    "a <<END\nb &> c | tail &\nEND",
    "bash -o pipefail -c 'a &> log | tail'",
]


@pytest.mark.parametrize("command", HARMLESS)
def test_harmless_command_passes_in_silence(command: str) -> None:
    assert run_plainly(command, "-n")[0] == 0
    check_foreground(command, "--exec")


@pytest.mark.parametrize("command", ["if a &", "if a &> log"])
def test_invalid_command_is_refused_for_its_syntax(command: str) -> None:
    check_foreground(command, "--check")
    with pytest.raises(ConfigurationError, match=r"--check needs a valid shell command: .*[Ss]yntax error"):
        check_pipes(command, "--check")


@pytest.mark.parametrize("command", ["a &", "a&", "a & b &\n", "a > log 2>&1 & # it's slow", "a '#' &"])
def test_final_ampersand_is_refused(command: str) -> None:
    with pytest.raises(ConfigurationError, match="--check must not end with '&'"):
        check_foreground(command, "--check")


@pytest.mark.parametrize("redirection", ["&> /dev/null", "&>>/dev/null", "'&>' &>/dev/null # it's quiet"])
def test_redirection_is_refused_exactly_if_the_shell_loses_the_status(redirection: str) -> None:
    command = f"false {redirection}"
    if run_plainly(command)[0] == 0:
        with pytest.raises(ConfigurationError, match="'> FILE 2>&1'"):
            check_foreground(command, "--exec")
    else:
        check_foreground(command, "--exec")
