"""`shampoo conduct` with its own workers, as in the README, and scripted programs in place of the agents."""

import json
import os
import re
import shlex
import signal
import time

import pytest

from shampoo_queue.conductor.agents import PRESETS
from shampoo_queue.contract.text import strip_colors
from shampoo_queue.util.signals import DUPLICATE_SECONDS
from tests.project.docs.pages import find_block
from tests.support.servers import wait_until
from tests.system.fleet.helpers import Shell, Terminal, write_program

pytestmark = pytest.mark.integration

GUIDE = "docs/how-to/agents.md"
COMMAND = find_block(GUIDE, "sh", heading="Run the plan").strip()
ONE_TASK = 'repo = "."\n[tasks]\na = { prompt = "Do a." }'
CLAUDE = """#!/bin/sh
case "$*" in
  *acceptEdits*) cat > "$(basename "$SHAMPOO_LANE_BRANCH").txt"; echo Done. ;;
  *) echo '**APPROVED**' ;;
esac
"""
LIMIT_MESSAGES = [
    ("claude", "You've hit your limit · resets 3pm (Europe/Berlin)", 1),
    ("claude", "You're out of extra usage · resets 9am", 1),
    ("claude", "API Error: Rate limit reached", 0),
    ("codex", "ERROR: You\u2019ve hit your usage limit. Try again at 4:05 PM.", 1),
    ("codex", "ERROR: Quota exceeded. Check your plan and billing details.", 1),
    ("codex", "ERROR: Your workspace is out of credits. Add credits to continue.", 1),
    ("codex", "ERROR: You hit your spend cap set in your workspace. Increase your spend cap to continue.", 1),
    ("codex", "ERROR: Your API project has reached its spend limit.", 1),
    ("codex", "ERROR: rate limit exceeded: Rate limit reached on tokens per min (TPM).", 1),
]


@pytest.fixture(autouse=True)
def _create_repository(shell: Shell) -> None:
    write_program(shell.bin / "claude", CLAUDE)
    write_program(shell.bin / "pytest", "#!/bin/sh\nif [ -e broken ]; then echo '1 test failed'; exit 1; fi\n")
    (shell.repo / "search.toml").write_text(ONE_TASK)
    shell.run("git init -q; git commit -q --allow-empty -m Start")


def wait_for_step(terminal: Terminal, step: str, detail: str) -> str:
    def find() -> list[str]:
        return [line["detail"] for line in terminal.steps[1:] if line["step"] == step and detail in line["detail"]]

    wait_until(lambda: bool(find()), f"the {step} step says {detail!r}", 90)
    return find()[0]


def test_guide_merges_each_task_as_one_commit(shell: Shell) -> None:
    (shell.repo / "search.toml").write_text(find_block(GUIDE, "toml", title="search.toml"))
    terminal = shell.start(COMMAND)
    assert terminal.process.wait() == 0

    assert shell.run("git rev-list --count main..search") == "4"
    prompt = shell.run("git show search~:schema.txt")
    assert "Add a table for saved searches." in prompt and "must pass afterwards: pytest" in prompt
    assert str(shell.repo) not in prompt and "result_ref" not in prompt
    assert PRESETS["claude"].code in terminal.output and "no sandbox" in terminal.output
    assert not list(shell.folder.glob("data/shampoo_queue/plans/*/checkouts"))


def test_failing_base_stops_the_plan_before_any_agent_runs(shell: Shell) -> None:
    shell.run("touch broken; git add broken; git commit -qm Break")
    write_program(shell.bin / "repair", "#!/bin/sh\nrm broken\n")
    stopped = shell.start(COMMAND)
    assert stopped.process.wait() == 1
    assert "1 test failed" in stopped.output and "--allow-failing-base" in stopped.output
    assert shell.run("git branch --format='%(refname:short)'") == "main"

    assert shell.start(f"{COMMAND} --code repair --allow-failing-base").process.wait() == 0
    assert shell.run("git ls-tree search") == ""


def test_interrupted_agent_continues_from_its_files(shell: Shell) -> None:
    started = shell.folder / "started"
    script = f"if [ -e half ]; then mv half whole; else touch half {started}; sleep 600; fi"
    command = f"shampoo conduct search.toml --code {shlex.quote(script)}"
    interrupted = shell.start(command)
    wait_until(started.exists, "the agent has started", 90)
    interrupted.process.send_signal(signal.SIGTERM)
    assert interrupted.process.wait() == 130
    assert "unfinished files are kept" in interrupted.output and "repeat the command" in interrupted.output
    assert "tasks land without one" in interrupted.output

    wait_for_step(shell.start(command), "review", "waiting for a person")
    assert shell.run("git ls-tree --name-only lanes/search/a") == "whole"


def test_second_ctrl_c_while_the_agent_cleans_up_uses_no_attempt(shell: Shell) -> None:
    started, stopping, proceed = (shell.folder / name for name in ("started", "stopping", "proceed"))
    trap = f"touch {stopping}; until [ -e {proceed} ]; do sleep 0.1; done; exit 1"
    script = f"trap '{trap}' TERM; cat > /dev/null; echo $SHAMPOO_JOB_ID > {started}; while :; do sleep 0.1; done"
    terminal = shell.start(f"shampoo conduct search.toml --code {shlex.quote(script)}")
    wait_until(lambda: started.read_text().endswith("\n"), "the agent has started", 90)
    terminal.process.send_signal(signal.SIGINT)
    wait_until(stopping.exists, "the agent cleans up")
    # Repeat the signal for long enough that it no longer counts as a duplicate of the first.
    repeat_until = time.monotonic() + DUPLICATE_SECONDS + 1
    while time.monotonic() < repeat_until:
        terminal.process.send_signal(signal.SIGINT)
        time.sleep(0.2)
    assert terminal.process.poll() is None
    proceed.touch()
    assert terminal.process.wait() == 130
    job = json.loads(shell.run(f"shampoo job show {started.read_text()}"))
    assert (job["state"], job["attempts"]) == ("queued", 0)


@pytest.mark.parametrize(
    ("agent", "message", "status"),
    [LIMIT_MESSAGES[0], *(pytest.param(*case, marks=pytest.mark.slow) for case in LIMIT_MESSAGES[1:])],
)
def test_usage_limit_defers_the_job(shell: Shell, agent: str, message: str, status: int) -> None:
    write_program(shell.bin / agent, f"#!/bin/sh\necho {shlex.quote(message)} >&2; exit {status}\n")
    terminal = shell.start(f"shampoo conduct search.toml --agent {agent}")
    detail = wait_for_step(terminal, "code", "deferred")
    assert re.fullmatch(r"deferred until \d\d:\d\d:\d\d: " + re.escape(message), detail)


def test_terminal_has_a_row_with_the_last_line_of_output(shell: Shell) -> None:
    script = shlex.quote(r"printf 'Reading\n\033[32mEditing a.py\033[0m\n'; sleep 600")
    record = "import pty, sys; pty.spawn(sys.argv[1:])"
    terminal = shell.start(
        f"python -uc '{record}' shampoo conduct search.toml --code {script} </dev/null", TERM="xterm"
    )
    row = re.compile(r"^a +code +1 +[\d.]+ s +Editing a\.py *", re.MULTILINE)
    wait_until(lambda: bool(row.search(strip_colors(terminal.output))), "the row shows the output", 90)


def test_summary_that_quotes_a_usage_limit_is_a_result(shell: Shell) -> None:
    script = f"touch a; echo 'Added this message:'; echo {shlex.quote(LIMIT_MESSAGES[0][1])}"
    assert shell.start(f"{COMMAND} --code {shlex.quote(script)}").process.wait() == 0


def test_one_line_summary_that_starts_like_a_usage_limit_is_a_result(shell: Shell) -> None:
    write_program(shell.bin / "codex", "#!/bin/sh\ntouch a; echo 'rate limit exceeded: this is now retried.'\n")
    assert shell.start("shampoo conduct search.toml --agent codex --review 'echo APPROVED'").process.wait() == 0


def test_hung_job_that_printed_a_programs_rate_limit_uses_an_attempt(shell: Shell) -> None:
    write_program(shell.bin / "codex", "#!/bin/sh\necho 'ERROR: rate limit exceeded' >&2; sleep 600\n")
    terminal = shell.start("shampoo conduct search.toml --agent codex --time-limit 1")
    assert "deferred" not in wait_for_step(terminal, "code", "limit")


def test_plan_succeeds_although_a_checkout_is_too_deep_to_delete(shell: Shell) -> None:
    script = f"touch a; mkdir -p node_modules/{'a/' * 1100}"
    status = shell.start(f"{COMMAND} --code {shlex.quote(script)}").process.wait()
    shell.run(f"rm -rf {shell.folder}/data/shampoo_queue/plans")  # pytest cannot remove so deep a path
    assert status == 0


def test_claude_starts_its_worktrees_from_the_tasks_commit(shell: Shell) -> None:
    record = f'for last; do :; done; echo "$last" >> {shell.folder}/settings\ncase'
    write_program(shell.bin / "claude", CLAUDE.replace("case", record))
    assert shell.start(COMMAND).process.wait() == 0
    code, review = map(json.loads, (shell.folder / "settings").read_text().splitlines())
    assert code == review == {"worktree": {"baseRef": "head"}}


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("--check pytest", "--check needs --agent or --code"),
        ("--code no-such-agent", "--code: no-such-agent was not found"),
        ("--code 'true &'", "--code must not end with '&'"),
        ("--code true --review 'true &'", "--review must not end with '&'"),
        ("--code true --check 'true &'", "--check must not end with '&'"),
    ],
)
def test_invalid_options_start_nothing(shell: Shell, options: str, message: str) -> None:
    terminal = shell.start(f"shampoo conduct search.toml {options}")
    assert terminal.process.wait() == 2 and message in terminal.output
    assert not (shell.folder / "data").exists()


def test_check_that_passes_only_by_editing_files_has_failed(shell: Shell) -> None:
    shell.run("echo good > style; git add style; git commit -qm Style")
    (shell.repo / "search.toml").write_text(f"rounds = 1\n{ONE_TASK}")
    terminal = shell.start(f"{COMMAND} --code 'echo bad > style' --check 'echo good > style'")
    assert terminal.process.wait() == 1 and "The check failed" in terminal.output

    terminal = shell.start(f"{COMMAND} --restart --check 'echo other > style'")
    assert terminal.process.wait() == 1 and "files that Git tracks: style" in terminal.output


def test_changed_check_runs_for_a_task_that_passed_the_old_one(shell: Shell) -> None:
    (shell.repo / "search.toml").write_text(f"rounds = 1\n{ONE_TASK}")
    command = "shampoo conduct search.toml --code 'touch a' --check"
    first = shell.start(f"{command} true")
    wait_for_step(first, "review", "waiting for a person")
    first.process.send_signal(signal.SIGTERM)
    first.process.wait()

    wait_for_step(shell.start(f"{command} 'test ! -e a'"), "stuck", "The check failed")


def test_check_imports_the_checkout_despite_an_editable_install(shell: Shell) -> None:
    shell.run("mkdir src; echo 'WORKS = True' > src/shop.py; git add src; git commit -qm Shop")
    record = shell.folder / "site" / "shop-1.dist-info"
    record.mkdir(parents=True)
    (record / "direct_url.json").write_text(json.dumps({"url": shell.repo.as_uri(), "dir_info": {"editable": True}}))
    import_path = os.pathsep.join([shell.environment["PYTHONPATH"], str(record.parent), str(shell.repo / "src")])
    (shell.repo / "search.toml").write_text(f"rounds = 1\n{ONE_TASK}")
    check = shlex.quote("touch report.xml; python3 -B -c 'import shop; assert shop.WORKS'")

    terminal = shell.start(f"{COMMAND} --code 'echo WORKS=0 > src/shop.py' --check {check}", PYTHONPATH=import_path)
    assert terminal.process.wait() == 1 and "no rounds left: The check failed" in terminal.output
    assert "the check creates report.xml" in terminal.output


@pytest.mark.parametrize("works", [True, False])
def test_check_with_its_own_pythonpath_imports_the_checkout_after_a_cd(shell: Shell, works: bool) -> None:
    shell.run("mkdir -p lib/shop tests; echo 'WORKS = True' > lib/shop/__init__.py")
    shell.run("echo 'import shop; assert shop.WORKS' > tests/check.py; git add lib tests; git commit -qm Shop")
    # Install the package as editable, with a .pth file. The check would overwrite an entry in PYTHONPATH.
    venv = shell.folder / "venv"
    shell.run(f"python3 -m venv --without-pip {venv}")
    (site_packages,) = venv.glob("lib/*/site-packages")
    (site_packages / "shop.pth").write_text(f"{shell.repo}/lib\n")
    (shell.repo / "search.toml").write_text(f"rounds = 1\n{ONE_TASK}")
    command = f"""{COMMAND} --check 'export PYTHONPATH="$PWD/lib" && cd tests && {venv}/bin/python check.py'"""

    terminal = shell.start(f"{command} --code 'echo WORKS = {works} >> lib/shop/__init__.py'")
    assert terminal.process.wait() == (0 if works else 1)
    assert ("no rounds left: The check failed" in terminal.output) != works
    assert shell.run("git rev-list --count main..search") == ("1" if works else "0")


def test_check_that_names_the_users_tree_starts_no_agent(shell: Shell) -> None:
    shell.run("mkdir lib; touch lib/shop.py; git add lib; git commit -qm Shop")
    terminal = shell.start(f"""{COMMAND} --check "PYTHONPATH=$PWD/lib python3 -c 'import shop'" """)
    assert terminal.process.wait() == 2 and f"the check imported {shell.repo}/lib/shop.py" in terminal.output
    assert not shell.run("git branch --list search")


def test_checks_run_one_at_a_time_beside_the_agents(shell: Shell) -> None:
    (shell.repo / "search.toml").write_text(f'{ONE_TASK}\nb = {{ prompt = "B." }}\nc = {{ prompt = "C." }}')
    # The first check of a task lasts until the gate opens. A check beside it would need a second clone.
    gate = shell.folder / "gate"
    clones = shell.folder / "clones"
    check = f"pwd >> {clones}; until [ $SHAMPOO_JOB_ID = base -o -e {gate} ]; do sleep 0.1; done"
    terminal = shell.start(f"{COMMAND} --check {shlex.quote(check)}")
    wait_until(
        lambda: len({line["task"] for line in terminal.steps[1:] if line["step"] == "check"}) == 3, "all are coded", 90
    )
    wait_for_step(terminal, "check", "running")
    gate.touch()
    assert terminal.process.wait() == 0
    assert len(set(clones.read_text().splitlines())) == 1


def test_every_start_with_work_left_runs_the_check_first(shell: Shell) -> None:
    assert shell.start(COMMAND).process.wait() == 0
    write_program(shell.bin / "pytest", "#!/bin/sh\nexit 127\n")
    assert shell.start(COMMAND).process.wait() == 0

    (shell.repo / "search.toml").write_text(f'rounds = 1\n{ONE_TASK}\nb = {{ prompt = "Do b." }}')
    stopped = shell.start(COMMAND)
    assert stopped.process.wait() == 1
    assert stopped.steps[1:] == [] and "the check fails on search" in stopped.output
