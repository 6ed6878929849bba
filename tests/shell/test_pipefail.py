"""A failed step or stage of a pipe is noticed, and every other command means what it does in the shell alone."""

import shlex
import subprocess
import sys

import pytest

from shampoo_queue.contract.errors import ConfigurationError
from shampoo_queue.shell.pipefail import FailedStage, check_pipes, prepare
from tests.shell.commands import FUNCTIONS, run, run_plainly, shell  # noqa: F401

PYTHON = shlex.join([sys.executable, "-ISc"])
ENDLESS = "while True: print('1\\n' * 10_000)"

FAILING = [
    "dump | copy",
    "dump|copy>out",
    "echo a | dump | copy",
    "dump | first",
    "dump | true",
    "dump | grep -q half",
    "dump |\n  # it's a comment\n  copy # and | another",
    "dump | \\\n  copy",
    "dump | copy; echo done",
    "dump | copy; echo $?",
    "dump | copy; exit 0",
    "dump | copy; exit $?",
    'dump | copy; status=$?; echo cleaning; exit "$status"',
    "dump | copy && echo next",
    "dump | copy && echo ok; echo done",
    "set +e; dump | copy; echo done",
    "for n in 1; do dump | copy && echo ok; echo a | copy && break; done",
    "dump | copy || exit 1",
    "dump | copy || { echo failed >&2; exit 1; }",
    "dump | copy || (echo failed >&2; exit 1)",
    "dump | copy || { echo failed | copy > log; exit 1; }",
    "dump | copy || {\n  rm out || true\n  exit 1\n} >&2 2> log",
    'die() { echo "$1" | copy >&2; exit 1; }; dump | copy || die failed',
    "dump | copy || false",
    "dump | copy || { echo cleaning; false; }",
    "f() { dump | copy || return 1; }; f",
    'die() { echo "$1" >&2; exit 1; }; dump | copy || die failed',
    "dump 'set -e; set -o pipefail; a | b' | copy",
    "dump 'a | b; exit ${PIPESTATUS[0]}' | copy",
    "false || dump | copy",
    "for n in 1 2; do if [ $n = 1 ]; then dump | copy; fi; done",
    "echo a | while read n; do dump | copy; done",
    "f() { dump | copy; echo done; }; f && echo next",
    "f() { dump | copy; }; f || true; f; echo done",
    "(dump | copy); { echo done; }",
    "{ dump | copy; } > out",
    "{ echo a; dump; } | copy",
    "(exit 3) | copy",
    "for n in 1 2; do [ $n = 2 ] && dump; done | copy",
    "{ [ a ] && dump | copy; } | copy",
    "{ dump && echo more; } | copy",
    "{ dump && echo more; echo last; } | copy",
    "for n in 1 2; do dump && [ $n = 1 ] && echo $n; done | copy",
    "{ dump; echo more; } | copy & wait",
    r'dump "exit \${PIPESTATUS[0]}" PIPESTATUS | copy',
    "((dump) | copy)",
    "dump <<END | copy\nset -o pipefail\nEND",
    "f() {\n  set -o pipefail\n}; dump | copy",
    "exit 3 | copy",
    f"exec {PYTHON} 'raise SystemExit(3)' | copy",
    f"dump | copy; exec {PYTHON} pass",
    'echo "$(dump | copy)"',
    "a=$(echo $(dump|copy))",
    "echo `dump | copy`",
    'echo "${unset:-$(dump | copy)}"',
    "case a in (b|c) ;; a|d) dump | copy;; esac",
    "copy <<END\n$(dump | copy)\nEND",
    "dump <<'END' | copy\n) | '\nEND",
    "dump <<-END |\n\ta\n\tEND\ncopy",
    "set -eu; { dump; echo more; } | copy; echo done",
    "trap 'exit 0' EXIT; dump | copy",
    "{ trap 'echo bye' EXIT; dump; } | copy",
    "exec 7>a 8>b >out 2>&1; IFS=0123456789; dump | copy",
    "dump | copy & wait",
    "dump | copy > skills & wait",
    "trap 'kill $!' TERM; dump | copy & wait $!",
    "stop() { kill $job; }; trap stop TERM; dump | copy & job=$!; wait $job; kill $job 2>/dev/null; true",
    "dump | copy & kill -0 $! 2>/dev/null; wait",
    "finish() { wait; }; dump | copy & finish",
]
ORDINARY = [
    r"echo 'a\tb' | copy",
    "copy | copy",
    "while :; do echo y; done | first",
    "while :; do echo y; done | copy | first",
    "trap '' PIPE; while echo y; do :; done 2>/dev/null | first",
    f"{PYTHON} 'while True: print(1)' 2>/dev/null | first",
    f"{PYTHON} 'import os\ntry:\n  while True: os.write(1, b\"1\\n\")\nexcept OSError: os._exit(1)' | first",
    "dump | copy || true",
    "dump | copy || (exit 0)",
    "dump | copy || { [ $? = 3 ] || exit 1; }",
    "dump | grep -q half && echo found",
    "dump | grep -q half || exit 1",
    "{ dump || true; } | copy",
    "for n in 1 2; do [ $n = 1 ] && echo $n && echo more; done | copy",
    "while read n; do echo $n | grep -q 1 && echo $n | copy; done < /dev/stdin | copy",
    "for n in 1 2; do echo $n && [ $n ] && [ $n = 1 ] && echo first; done | copy",
    "for n in 1 2; do ! [ $n = 2 ] && echo $n; done | copy",
    "for n in sh missing; do command -v $n && echo found; done | copy",
    "{ true || [ a = b ] && echo a; } | copy",
    "{ dump | copy; echo done; } || true",
    "a=$(dump | copy) || true; echo $a",
    '[ "$(dump | copy)" = half ]',
    "echo a | dump",
    "echo a | false; echo $?",
    "echo a | false && echo no || true; echo done",
    "false; echo $? | copy",
    "set -e; false && :; echo $? | copy; echo a | false; echo never",
    'set -- a "b c"; for word; do echo "$word $#" | copy; done',
    "a=1; echo 2 | read a; echo $a",
    "trap 'echo bye' EXIT; echo a | copy",
    "exec 7>&1; echo a | { copy >&7; } > out",
    "echo a >&2 | copy",
    "echo 'a | b' \"c | d\" e\\|f ${a:-'g|h'} $((1 | (2))) >| out; copy < out | copy # i | j",
    "copy <<'END' | copy\n$(dump | copy)\nEND\necho done | copy",
    "echo $(case a in a|b) echo c | copy;; esac) done fi } | copy",
    'eval "$(echo echo a | copy)"',
    "echo a | copy\nno-such-program",
    "dump | copy > out & echo started",
    "set +e; dump | copy > out & kill -s CONT $! 2>/dev/null; wait",
    "set +e; stop() { kill -s CONT $! 2>/dev/null; wait; }; dump | copy > out & stop",
    "dump | copy || { [ $? = 3 ] ||\n  exit 1; }",
    "set +e; dump | copy > out & /no/such/pkill dump 2>/dev/null; wait",
    "! dump | grep -q half",
    "false; for n in $?; do echo $n | copy && break; done",
    "! dump | grep -e half >/dev/null 2>log",
    "! dump | A=1 grep -e half >&2",
    "{ ! dump | grep -q half; } > log || echo found",
    "f() { dump | grep -q half; }; ! f",
    "! dump | command grep -e half",
    "! dump | \\grep -e half",
    "! dump | env A=1 'grep' -e half",
    "if while :; do echo y; done | first; then echo yes; fi",
    "if for n in 1 2; do [ $n = 1 ] && echo $n; done | copy; then echo yes; fi",
]
# Each tests a pipe whose writer fails, and then prints `failed`.
TESTED = [
    "dump | copy || echo failed",
    "dump | copy || { echo failed | copy; }",
    "dump | copy || { echo failed && exit 1; }",
    'warn() { echo "$1"; }; dump | copy || warn failed',
    "dump | copy && echo yes || echo failed",
    "if ! dump | copy > out; then echo failed; exit 1; fi",
    "if false; then :; elif (dump | copy); then echo yes; else echo failed; fi",
    "while dump | copy; do exit; done; echo failed",
    "until dump | copy; do echo failed; break; done",
    "dump | copy; if [ $? -ne 0 ]; then echo failed; fi",
    "dump | copy\nstatus=$?; [ $status = 3 ] && echo failed",
    "a=$(dump | copy) || echo failed",
    "f() { dump | copy || return 1; }; if ! f; then echo failed; fi",
    "f() { dump | copy; }; g() { f; }; A=1 g || echo failed",
    'retry() { until "$@"; do echo failed; exit 9; done; }; f() { dump | copy; }; retry f',
    "dump | copy || echo failed &",
    "dump | grep -e half > out || echo failed",
    "dump | grep -e half 1>> 'out' 2>/dev/null || echo failed",
    "{ dump | grep -e half; } > out || echo failed",
    "dump | grep -e half | copy || echo failed",
]
FLAKY = "flaky() { [ -e tried ] || { : > tried; return 3; }; }; "
RETRIES = [
    "for n in 1 2; do WRITER | copy && break; done",
    "for n in 1 2; do WRITER | copy && echo ok && break; done",
    "for n in 1 2; do WRITER | copy && { echo ok; break; }; done",
    "(for n in 1 2; do WRITER | copy && echo ok && exit 0; done; exit 1) && :",
    "(for n in 1 2; do WRITER | copy && { echo ok; exit; }; done; exit 1) && :",
    "for n in 1 2; do a=$(WRITER | copy) && break; done",
    "set +e; f() { for n in 1 2; do WRITER | copy && return 0; done; }; f",
    "for host in a b; do for n in 1; do WRITER | copy && break 2; done; done",
    "set +e; f() { for host in a b; do for n in 1; do WRITER | copy && return; done; done; }; f",
    "printf '1\\n2\\n' | while read n; do WRITER | copy && break; done | copy",
]


@pytest.mark.parametrize("command", FAILING)
def test_failed_stage_is_noticed(command: str) -> None:
    *_, failed_stage = run(FUNCTIONS + command)
    assert failed_stage
    assert failed_stage.status == 3


@pytest.mark.parametrize("command", ORDINARY)
def test_ordinary_command_keeps_its_meaning(command: str) -> None:
    text = FUNCTIONS + command
    assert run(text) == run_plainly(text)


@pytest.mark.parametrize("command", TESTED)
def test_tested_pipe_has_the_status_of_its_failed_stage(command: str) -> None:
    _, stdout, _, failed_stage = run(FUNCTIONS + command)
    assert stdout.endswith(b"failed\n")
    assert failed_stage is None


@pytest.mark.parametrize("command", RETRIES)
def test_only_the_last_run_of_a_retried_pipe_counts(command: str) -> None:
    status, *_, failed_stage = run(FUNCTIONS + FLAKY + command.replace("WRITER", "flaky"))
    assert (status, failed_stage) == (0, None)
    assert run(FUNCTIONS + command.replace("WRITER", "dump") + "; echo done")[3]


@pytest.mark.parametrize(
    "command",
    [
        "for file in a b; do for n in 1; do flaky | copy > $file && break; done; done",
        "get() { for n in 1; do flaky | copy > $1 && return; true; done; }; get a; get b",
    ],
)
def test_retries_for_another_file_do_not_hide_those_that_ran_out(command: str) -> None:
    assert run(FUNCTIONS + FLAKY + command)[3]


def test_every_run_of_another_pipe_counts() -> None:
    assert run(f"{FUNCTIONS}{FLAKY}for n in 1 2; do flaky | copy && echo ok; done")[3]


@pytest.mark.parametrize("command", ["dump | copy && echo next", "dump | copy; echo next"])
def test_failed_pipe_stops_the_steps_that_depend_on_it(command: str) -> None:
    assert run(FUNCTIONS + command)[:2] == (3, b"half\n")


def test_failure_of_the_last_stage_keeps_its_status() -> None:
    assert run(FUNCTIONS + "dump | (copy; exit 65)")[0] == 65


def test_sigpipe_is_a_failure_if_the_reader_has_not_left() -> None:
    assert run(FUNCTIONS + "(exit 141) | copy")[0] == 141


@pytest.mark.integration
@pytest.mark.parametrize(("ending", "status"), [("", 3), ("echo 2;", 3), ("while echo 2; do :; done 2>/dev/null;", 0)])
def test_slow_writer_is_excused_only_if_it_is_cut_off(ending: str, status: int) -> None:
    pause = f"{PYTHON} 'import time; time.sleep(1.5)'"
    assert run(f"{FUNCTIONS}(trap '' PIPE; echo 1; {pause}; {ending} exit 3) | first")[0] == status


@pytest.mark.costly
@pytest.mark.parametrize(("writer", "status"), [("print('1\\n' * 100_000); raise SystemExit(3)", 3), (ENDLESS, 0)])
def test_head_only_shortens_the_output_of_a_check(writer: str, status: int) -> None:
    command = f"{FUNCTIONS}head() {{ first; }}; {PYTHON} {shlex.quote(writer)} | head"
    assert run(command, is_check=True)[0] == status
    assert run(command)[0] == 0


def test_pipe_fails_if_the_command_sets_pipefail_only_where_that_exists() -> None:
    assert run(FUNCTIONS + "(set -o pipefail) 2>/dev/null && set -o pipefail || true; dump | copy")[0] == 3


@pytest.mark.costly
def test_writer_that_waits_for_its_reader_to_leave_is_not_kept_waiting(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("shampoo_queue.shell.pipefail.SILENCE_SECONDS", 0.1)
    writer = "import os, select; print(1, flush=True); p = select.poll(); p.register(1, 0); p.poll(); os._exit(141)"
    assert run(f"{FUNCTIONS}{PYTHON} '{writer}' | first") == (0, b"1\n", b"", None)


@pytest.mark.parametrize(
    ("command", "name"),
    [
        ("echo a | KEY=s3cret dump shop -ps3cret | copy", "`dump shop`, stage 2 of a pipe,"),
        ("{ echo 's3cret'; dump; } | copy", "`echo; dump`, stage 1 of a pipe,"),
    ],
)
def test_stage_is_named_without_its_options(command: str, name: str) -> None:
    assert run(FUNCTIONS + command)[3] == FailedStage(name, 3)


@pytest.mark.parametrize("command", ["true", "a || b", "a 'b | c'", "! a | grep b", "cd a && b"])
def test_command_without_a_pipe_to_judge_runs_as_it_is(command: str) -> None:
    with prepare(command) as prepared, prepared.start(stderr=subprocess.DEVNULL) as process:
        assert isinstance(process.args, list)
        assert process.args[-1].removeprefix("trap 'exit 143' TERM; ") == command


@pytest.mark.parametrize("command", ["eval 'a | b'", r"echo `a \`b | c\``", "exec 3>a 4>a 5>a 6>a 7>a 8>a; a | b"])
def test_pipe_that_cannot_be_judged_is_refused(command: str) -> None:
    with pytest.raises(ConfigurationError, match=r"--check has a pipe whose failure would go unnoticed.*'A > FILE"):
        check_pipes(command, "--check")


def test_pipe_is_refused_on_a_machine_without_a_temporary_directory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tempfile.tempdir", "missing")
    check_pipes("a", "--exec")
    with pytest.raises(ConfigurationError, match="No such file or directory"):
        check_pipes("a | b", "--exec")
