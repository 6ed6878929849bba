"""A failed step ends a command, and `-e` cuts nothing short whose status nobody would see."""

import itertools
import os

import pytest

from shampoo_queue.contract.errors import ConfigurationError
from shampoo_queue.shell.pipefail import check_pipes, prepare
from tests.shell.commands import BASHES, FALLBACKS, FUNCTIONS, run, run_plainly, shell  # noqa: F401

# Each ends at `dump`.
ENDING = [
    "dump",
    "echo a | dump",
    "for n in 1 2; do dump; done",
    "{ dump; echo next; } | copy",
    "dump 'echo $?' \\$? # $?",
    "dump <<'END'\n$?\nEND",
    # Another step's status is read.
    "dump; true || [ $? -eq 5 ]",
    "dump; true; a=$?",
    "false; a=$?; dump",
    "a=`false; echo $?`; dump",
    "dump; f() { return $?; }",
    "dump; [ a ] && echo $?",
    "dump; if true; then echo $?; fi",
    "if true; then dump; else echo $?; fi",
    "case a in a) dump;; b) echo $?;; esac",
    "dump; : $(true; echo $?)",
    "dump; trap 'echo $?' EXIT",
    # Lists.
    "dump && echo upload; echo remove",
    "true && dump && echo upload",
    "dump &&\n  # why\n  echo upload",
    'dump && echo "status $?"',
    "dump <<END && echo upload\ntext\nEND",
    "dump && [ -s out ] && echo upload",
    "[ a ] && dump && echo upload",
    "! false && dump && echo upload",
    "false || dump && echo upload",
    "echo a | dump && echo upload",
    "dump && { echo upload || exit 1; }",
    "{ dump && [ a ]; } && echo upload",
    "dump 'grep -q' && echo upload",
    "for n in 1 2; do dump && echo upload; done",
    "f() { dump && echo upload; echo remove; }; f",
    "(dump && echo upload; echo remove)",
    # The status of these is not discarded.
    "exec 3>&1; a=$(dump >&3)",
    "{ dump; echo more; } & wait $!",
    "trap : USR1; kill -s USR1 $$; dump",
    "kill() { dump; }; kill -9 1 && echo upload",
]
# Each ends at `dump` too, except under BusyBox, which turns `-e` off in every substitution.
ASSIGNMENTS = [
    "a=$(dump >&3; echo more)",
    'a="$(true)" b="in $(dump >&3 && true; dump >/dev/null; echo more) quotes"',
    "a=`dump >&3; echo more`",
]
# Each does what it does in a shell without `-e`.
GOING_ON = [
    "set +e; dump",
    "set +e; dump && echo no; echo $?; dump && echo no; true && dump && echo no",
    "dump || true",
    # The step's status is read.
    "dump; a=$?; echo $a",
    "dump # why\n\necho \"it's ${?}, isn't it\"",
    "dump; if [ $? = 3 ]; then echo three; fi",
    "dump; case $? in 3) echo three;; esac",
    "dump; { echo $?; }",
    'dump; echo "$(true) $(echo $?)"',
    "dump; echo `echo $?`",
    'a=$(dump; echo $?); echo "$a" "$(dump; echo $?)"',
    "dump; copy <<END\n$?\nEND",
    "dump <<END; echo $?\ntext\nEND",
    "check() { echo $?; }; dump; check",
    "report() { echo $?; }; check() { report; }; dump; check",
    "f() { dump; return $?; }; f; echo $?",
    "(dump); echo $?",
    "a=$(dump); echo $?",
    "true && dump; echo $?",
    "dump && echo no; echo $?",
    "n=0; dump; until [ $? = 0 ]; do n=$((n + 1)); [ $n = 3 ]; done; echo $n",
    # Lists that are tested, or that allow a failure.
    "dump && echo no || echo failed",
    "if dump && echo no; then echo no; fi",
    "f() { dump && echo no; echo more; }; if f; then echo yes; fi",
    "dump && :",
    "dump && echo no && true",
    "for n in 1 2; do dump && break; done",
    "for n in 1 2; do dump && continue; echo more; done",
    "for n in 1 2; do dump && { echo no; break; }; done",
    "f() { dump && return; echo more; }; f",
    "dump && exit 0",
    # Questions.
    "[ a = b ] && echo no",
    "test a = b && dump && echo no",
    "true && [ a = b ] && dump && echo no",
    "! true && echo no",
    "command -v missing >/dev/null && echo no",
    "echo a | grep -q b && echo no",
    "{ [ a = b ] || [ a = c ]; } && echo no",
    "cmp() { false; }; cmp -s a b && echo no",
    "diff() { false; }; LC_ALL=C diff -rq a b && echo no",
    "git() { false; }; git -C a diff --cached --quiet && echo no",
    "echo a | grep -iq 'b c' && echo no",
    "which() { false; }; which missing && echo no",
    "type missing >/dev/null 2>&1 && echo no",
    "hash missing 2>/dev/null && echo no",
    "pgrep() { false; }; pgrep -x missing && echo no",
    ": & wait $!; kill -0 $! 2>/dev/null && echo no",
    # The shell discards the status.
    "for n in $(false; echo a); do echo $n; done",
    'echo "$(dump; echo more)" `dump; echo more`',
    'echo "$(dump && echo no; echo more)"',
    'f() { dump; echo more; }; echo "$(f)" "${unset:-$(f)}" "$()"',
    'export a="$(dump; echo more)"; echo "$a"',
    'a=$(dump; echo more) b=$(true); echo "$a"',
    "a=$(dump; echo more) eval 'echo $a'",
    'a=$(echo "$(dump; echo more)"); echo "$a"',
    "case $(false; echo a) in a) echo yes;; esac",
    "copy <<END\n$(dump; echo more)\nEND",
    "trap 'dump; echo more' EXIT",
    "trap 'dump; echo more; # why' EXIT",
    'a=more; trap -- "dump; echo $a" 0',
    "clean() { dump; echo more; }; trap clean EXIT",
    "trap 'echo $?; dump' EXIT; exit 7",
    "trap 'a=$?; dump; exit $a' EXIT; exit 7",
    "trap 'dump; echo more' USR1; kill -s USR1 $$",
    "trap '' USR1; trap - EXIT; trap INT; trap - TERM; trap",
    "trap : EXIT\nmissing || true",
]
BACKGROUND = [
    "{ dump; echo more; } & wait",
    "(dump; echo more) & wait",
    "(dump && echo no; echo more)& wait",
    "for n in 1 2; do dump; done & wait",
    "f() { dump; echo more; }; f & wait",
    "echo a | { dump; copy; } & wait",
]


@pytest.mark.parametrize("command", ENDING)
def test_failed_step_ends_the_command(command: str) -> None:
    assert run(f"{FUNCTIONS}{command}\necho next")[:2] == (3, b"half\n")


@pytest.mark.parametrize("shell", [*FALLBACKS, *BASHES], indirect=True)
@pytest.mark.parametrize("command", ASSIGNMENTS)
def test_failed_step_in_an_assignment_ends_the_command(command: str) -> None:
    assert run(f"{FUNCTIONS}exec 3>&1; {command}\necho next")[:2] == (3, b"half\n")


@pytest.mark.parametrize("command", GOING_ON)
def test_command_goes_on(command: str) -> None:
    text = f"{FUNCTIONS}{command}\necho next"
    assert run(text) == run_plainly(text)


@pytest.mark.parametrize("command", BACKGROUND)
def test_failed_step_ends_its_background_group_but_a_bare_wait_goes_on(command: str) -> None:
    assert run(f"{FUNCTIONS}{command}\necho next")[:2] == (0, b"half\nnext\n")


@pytest.mark.costly
@pytest.mark.parametrize("length", [2, pytest.param(3, marks=pytest.mark.integration)])
def test_every_list_ends_the_command_exactly_if_a_step_fails_with_no_alternative(length: int) -> None:
    statuses = {"echo ok": 0, "dump": 3, "[ a ]": 0, "[ ]": 1}
    output = {"echo ok": b"ok\n", "dump": b"half\n"}
    for steps in itertools.product(statuses, repeat=length):
        for operators in itertools.product(["&&", "||"], repeat=length - 1):
            ran = [0]
            for index, operator in enumerate(operators, 1):
                if (statuses[steps[ran[-1]]] == 0) == (operator == "&&"):
                    ran.append(index)
            last = ran[-1]
            status = statuses[steps[last]] if steps[last] == "dump" or last == length - 1 else 0
            stdout = b"".join(output.get(steps[index], b"") for index in ran) + (b"" if status else b"next\n")
            command = " ".join(itertools.chain(*zip(steps, [*operators, "; echo next"], strict=True)))
            assert run(FUNCTIONS + command)[:2] == (status, stdout), command


@pytest.mark.parametrize("step", ["a=$(receive)", "receive && echo no", "receive | copy", "a=$(receive | copy)"])
def test_status_of_a_wait_becomes_that_of_the_command(step: str) -> None:
    assert run(f"{FUNCTIONS}receive() {{ return 75; }}; {step}; echo next")[:2] == (75, b"")


def test_last_question_decides_the_status_of_the_command() -> None:
    assert run("[ -e built ] && echo tested")[0] == 1


def test_background_subshell_stays_one_process() -> None:
    os.mkfifo("gate")
    command = "(trap 'echo stopped; exit' TERM; : > gate; while :; do :; done) & : < gate; kill $!; wait"
    assert run(command)[:2] == (0, b"stopped\n")


def test_trace_shows_only_the_steps_of_the_command() -> None:
    text = 'set -x; true && echo "$(echo a)"; echo b'
    assert run(text) == run_plainly(text)


@pytest.mark.parametrize(
    ("command", "stdin"),
    [
        ("read a", "a\nb\n"),
        ("while IFS= read -r a; do b < c; done > d", "a\nb\n"),
        ("while read a; do read b <&3; done 3< c", "a\nb\n"),
        ("while read a; do :; done < /dev/stdin", "a\nb\n"),
        ("a=`read b; echo $b`", "a\nb\n"),
        ("wc -c", "a\nb"),
        ("echo read; a 'read b'", "a\nb"),
        ("read a < b; wc -c", "a\nb"),
        ("while read a; do :; done <<END\nb\nEND", "a\nb"),
    ],
)
def test_payload_ends_in_a_newline_only_for_read(command: str, stdin: str) -> None:
    with prepare(command) as prepared:
        assert [prepared.format_input(payload) for payload in ("a\nb", "a\n", "")] == [stdin, "a\n", ""]


def test_unknown_syntax_is_refused_only_if_it_could_hide_a_failure() -> None:
    with pytest.raises(ConfigurationError, match=r"--exec has a step whose failure would go unnoticed.*a script"):
        check_pipes(r"a=`b \"c\" && d; e`", "--exec")
    command = r"echo `false; echo \`echo a\``"
    check_pipes(command, "--exec")
    assert run(command)[:2] == (0, b"a\n")


def test_status_can_be_read_inside_arithmetic() -> None:
    assert run(f"{FUNCTIONS}n=$((1 + $(dump >&2; echo $?))); echo $n $(($(false; echo $?) + 1))")[:2] == (0, b"4 2\n")


@pytest.mark.parametrize("shell", BASHES, indirect=True)
def test_status_can_be_read_in_the_head_of_an_arithmetic_loop() -> None:
    command = "for ((n = 0; n < $(false; echo $?); n++)); do echo $n; done"
    check_pipes(command, "--exec")
    assert run(command)[:2] == (0, b"0\n")
