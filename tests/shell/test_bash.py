"""Under bash, a command keeps the meaning of its syntax, or is refused."""

import os
import shlex
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from shampoo_queue.contract.errors import ConfigurationError
from shampoo_queue.shell.inspection import check_command, resolve_program
from shampoo_queue.shell.pipefail import check_pipes, prepare
from tests.shell.commands import BASHES, FUNCTIONS, run, run_plainly, shell  # noqa: F401
from tests.worker.helpers import TIMEOUT

pytestmark = pytest.mark.parametrize("shell", BASHES, indirect=True)

NOISY = "noisy() { echo out; echo err >&2; }; "
# Each does what it does in bash without `-e`.
KEEPING = [
    # Arithmetic.
    "(( 1 | 2 )); (( a = 4 | (1 << 1), b = a && 1 )); echo $a $b",
    "a=1; (( a && 0 )) && echo no; (( a && (a + 1) ))",
    "if (( (1 | 2) == 3 )); then echo yes | copy; fi",
    "(( a = 1 << 2 ))\necho $a | copy",
    "echo $(( 1 | 2 )) $[ 1 | 4 ] $[1|8] $(( $(echo 1 | copy) | 2 ))",
    "for ((i = (0); i < (1 | (2)); i++)); do echo $i | copy; done",
    "for((i=0;i<2;i++)) do echo $i && echo b; done",
    "dump; (( $? == 3 )) && echo three",
    "dump; (( a = $? | 4 )); echo $a",
    "((echo a; echo b) | copy); echo $((echo c) | copy)",
    "let 'a = 1 | 2'; echo $a | copy",
    "f() (( $1 | 0 )); f 1 && echo yes",
    # Conditions.
    "[[ a == b && c ]] && echo no",
    "[[ b =~ ^(a|b)$ ]] && echo ${BASH_REMATCH[1]} | copy",
    "[[ b =~ a|b && ( c < d || -z e ) ]] && echo yes",
    "[[ a=c =~ a=(b|c) ]] && echo yes",
    "[[ 7 =~ ^([[:digit:]]|[]x])+$ ]] && echo yes",
    "[[ b == @(a|b) &&\n  # it's a comment\n  c ]] && echo yes",
    "[[ $(dump | copy) == half ]]",
    "dump; [[ $? == 3 ]] && echo three",
    # Arrays.
    "a=(if 'b | c' done); a+=(\"$(echo d | copy)\"); echo ${a[@]} ${#a[@]} | copy",
    "a=(\n  b # it's b | c\n  $?\n); echo ${a[@]}",
    "a[1|2]=b; a[1 | 4]+=c; echo ${!a[@]} ${a[1|2]}",
    "declare -A a=([b]=1 ['c|d']=2); echo ${a[b]} | copy",
    "f() { local a=($(dump; echo more)); echo ${a[@]}; }; f",
    "mapfile -t a < <(echo b | copy); echo ${a[0]}",
    # Words.
    r"echo $'a\' && b; c\'' $'d\' | e' && echo yes",
    """a='b"|c'; echo "${a//'"'/}" "d | e" "${a//|/$'\\t'}" "${a^^}" | copy""",
    'echo {a,b}{1..2} $"c | d" | copy',
    'echo a > file; echo "$(< file)"',
    "true a && echo $_; true b; echo $_ $?",
    "echo $(echo 'print $_') | copy",
    # Redirections.
    "copy <<< 'a | b' | copy; read -r a <<< \"$(echo c | copy)\"; echo $a",
    "copy < <(dump; echo more)",
    "copy < <(echo a | copy) | copy",
    "first < <(while :; do echo y; done | copy)",
    "echo a > >(copy | copy); wait $!",
    "noisy &> log && noisy &>> log; copy < log | copy",
    "exec {a}> log; { echo b | copy >&$a; } {c}> other; copy < log",
    "noisy |& copy",
    "noisy 2>/dev/null |& copy |& copy",
    "noisy > log |& copy; echo then; copy < log",
    "{ noisy; } |&\n  copy",
    # Compound commands.
    "function f { echo a | copy; }; function g() { f && echo b; }; function h () (g); h",
    "case a in a|b) echo 1 | copy ;& c) echo 2 && echo 3 ;;& *) echo 4 ;; esac",
    "select a in b c; do echo $a | copy; break; done <<< 2 2>/dev/null",
    "TIMEFORMAT=timed; time echo a | copy; time { echo b | copy; } && time (echo c) && echo d",
    "TIMEFORMAT=timed; true && time echo a >&2 && echo b >&2",
    "TIMEFORMAT=timed; time ! dump | grep -q half; ! time dump; echo $?",
    "{ time -p echo a | copy; } 2>/dev/null",
    "echo a | time copy 2>/dev/null || echo $?",
    "coproc { echo a; read -r; }; read -r a <&${COPROC[0]}; echo $a",
    "read -r < <(:) || : & wait -n",
    "exec 4< <(echo a); copy <&4 > /dev/null & jobs -p | { read -r a; echo $((a == $!)); }; wait",
    "trap : USR1; trap -p USR1 | { read -r a _; echo $a; }",
    # The statuses of a pipe.
    "dump | grep -q whole; echo ${PIPESTATUS[@]}",
    "dump | copy && echo ${PIPESTATUS[@]}",
    "dump | copy && echo ${PIPESTATUS[@]} $?",
    "dump | copy; echo ${PIPESTATUS[@]} $?",
    "true | dump; a=$? b=${PIPESTATUS[1]}; echo $a $b",
    "dump | copy; (( PIPESTATUS[0] == 3 )) && echo three",
    "dump | copy; echo ${#PIPESTATUS[@]}",
    "# don't\nif dump | copy; then echo ${PIPESTATUS[0]} 'a'; fi",
    # Options.
    "set -euo pipefail; dump | copy; echo never",
    "set -Eeuo pipefail; trap 'echo failed $? $LINENO' ERR; echo a | dump; echo never",
    "shopt -s lastpipe; set -o pipefail; echo a | read -r a; echo $a",
    "set -o pipefail; f() { echo a | copy; }; export -f f copy; bash -c f",
    "f() { echo a && echo b; }; export -f f; bash -c f | copy",
    "bash -c 'shopt -s lastpipe; set -E' | copy",
    "set -u; shopt -s failglob nocasematch; TMOUT=0.000001; echo a | (TMOUT=; copy)",
    "echo 'a=b; f() { echo c | copy; }' > lib; source ./lib && f | copy; echo $a",
    "set -e; trap 'echo failed $?' ERR; echo a | dump; echo never",
    "trap 'echo failed' ERR; dump | copy || true; while :; do echo y; done | first",
]
# Each ends at `dump`.
ENDING = [
    "a+=$(dump >&3; echo more)",
    "a[1]=$(dump >&3; echo more)",
    "a=($(dump >&3; echo more))",
    "dump; true | true; echo ${PIPESTATUS[0]}",
    "dump |& copy",
    "dump | copy; set -o pipefail",
    "[ -e strict ] && set -o pipefail; dump | copy",
    "(set -o pipefail) && set -o pipefail; dump | copy",
    "time dump | copy",
    "time { dump && echo upload; echo remove; }",
    "function die { exit 3; }; dump | copy || die",
    "(( 1 )) && dump && echo upload",
    "for ((;;)); do dump && echo upload; break; done",
    "a=$((dump) | copy >&3)",
    "case a in a) dump && echo upload ;& b) echo more ;; esac",
    "echo dump > lib; source ./lib",
]
REFUSED = {
    "shopt -s lastpipe; a | read b": "sets lastpipe, and does not start with 'set -o pipefail'",
    "builtin shopt -qs extglob 'lastpipe'\na | read b": "sets lastpipe, and does not start with 'set -o pipefail'",
    "set -eEu; trap b ERR; a | c": "sets -eE, and does not start with 'set -o pipefail'",
    "set -o errtrace; a | c": "sets errtrace, and does not start with 'set -o pipefail'",
    "coproc a { b | c; }": "syntax at 'coproc a",
    "shopt -s extglob\nls !(a|b)": "needs a valid shell command",
    "echo `ls !(a|b)`": r"syntax at '\(a",
    "[[ a | b ]]": "needs a valid shell command",
    "echo ${ a | b; }": r"syntax at '\${ a",
    "a b; echo $_ | c": r"reads '\$_'",
    'a b && cd "$(c "$_")"': r"reads '\$_'",
    "f() { a | b; }; export -f f; bash -c f": "passes its functions",
    'g() { :; }; f() { g || :; }; ssh db "$(declare -f); f" | a': "passes its functions",
}


@pytest.mark.parametrize("command", KEEPING)
def test_syntax_keeps_its_meaning(command: str) -> None:
    text = f"{FUNCTIONS}{NOISY}{command}\necho next"
    check_pipes(text, "--exec")
    assert run(text) == run_plainly(text)


@pytest.mark.parametrize("command", ENDING)
def test_failed_step_ends_the_command(command: str) -> None:
    assert run(f"{FUNCTIONS}exec 3>&1; {command}\necho next")[:2] == (3, b"half\n")


@pytest.mark.parametrize("command", REFUSED)
def test_command_whose_meaning_would_change_is_refused(command: str) -> None:
    with pytest.raises(ConfigurationError, match=REFUSED[command]):
        check_pipes(command, "--exec")


@pytest.mark.parametrize("pipe", ["dump | copy", "echo a | dump", "dump && echo no"])
def test_trap_for_errors_runs_once_although_a_sourced_file_sets_options(pipe: str) -> None:
    Path("lib").write_text("set -E; shopt -s lastpipe; trap 'echo failed >&2' ERR")
    status, stdout, stderr, _ = run(f"{FUNCTIONS}source ./lib; echo a | copy; {pipe}; echo never")
    assert (status, stdout, stderr) == (3, b"a\nhalf\n", b"failed\n")


@pytest.mark.parametrize("command", ["PATH+=:/opt/bin; true", "a[0]=./b", "time true", "source ./lib", "(( 1 / 1 ))"])
def test_first_word_is_not_mistaken_for_a_program(command: str) -> None:
    check_command(command)
    assert resolve_program(command) == command


@pytest.mark.parametrize("step", ["SLEEP", "SLEEP | copy", "SLEEP & wait"])
def test_exit_trap_sees_a_failure_after_a_stop(step: str) -> None:
    sleep = shlex.join([sys.executable, "-ISc", "import signal; print(flush=True); signal.pause()"])
    text = f"{FUNCTIONS}trap 'echo $?' EXIT; {step.replace('SLEEP', sleep)}"
    with prepare(text) as command, command.start(stdout=subprocess.PIPE, process_group=0) as process:
        assert process.stdout
        process.stdout.readline()
        os.killpg(process.pid, signal.SIGTERM)
        assert process.communicate(timeout=TIMEOUT)[0] == b"143\n"
