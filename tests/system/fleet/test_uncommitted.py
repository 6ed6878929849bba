"""Work that would be missing from a clone of the target goes back to the agent."""

import pytest

from shampoo_queue.shell.uncommitted import describe, read_status, split_output
from shampoo_queue.util.git import Git
from tests.system.fleet.helpers import Shell, write_program

pytestmark = pytest.mark.integration

CONDUCT = "shampoo conduct ../search.toml --code agent --review 'echo APPROVED'"
LOSSES = {
    "src/build/": "mkdir -p src/build; touch src/build/steps.py",
    "app settings.local": "touch 'app settings.local'",
    "fresh/": "git init -q fresh; touch fresh/code",
    "nested/": "git init -q nested; touch nested/code; git -C nested add code; git -C nested commit -qm Code",
    "cloned/": 'git clone -q "$LIBRARY" cloned; git add cloned; git commit -qm Clone',
    "worktree/": "git worktree add -q worktree; touch worktree/code",
    "unfetched": "touch unfetched/code",
    "edited": "git submodule update --init edited; touch edited/code",
    "moved": "git submodule update --init moved; git -C moved commit -q --allow-empty -m Local",
}


@pytest.fixture(autouse=True)
def _create_repository(shell: Shell) -> None:
    shell.environment["LIBRARY"] = str(shell.folder / "library")
    (shell.repo / ".gitignore").write_text("build/\n*.local\n__pycache__\nnode_modules\n")
    (shell.folder / "search.toml").write_text('repo = "repo"\nrounds = 2\n[tasks]\na = { prompt = "Do a." }')
    shell.run("""
        git config --global protocol.file.allow always
        git init -q "$LIBRARY"; git -C "$LIBRARY" commit -q --allow-empty -m Start
        git init -q
        for name in unfetched edited moved; do git submodule add -q "$LIBRARY" $name; done
        git add -A; git commit -qm Start
    """)


@pytest.mark.parametrize("options", ["", "--check 'mkdir build; touch build/out'"], ids=["unchecked", "checked"])
def test_agent_is_told_what_git_has_left_out(shell: Shell, options: str) -> None:
    second_round = "if [ -e prompt ]; then cat > prompt; mkdir nested; touch nested/code; exit; fi"
    write_program(shell.bin / "agent", "\n".join(["#!/bin/sh -e", second_round, "touch prompt", *LOSSES.values()]))
    assert shell.start(f"{CONDUCT} {options}").process.wait() == 0

    problem = shell.run("git show search:prompt").partition("## problem:1")[2]
    assert set(LOSSES) <= set(problem.splitlines())
    assert "nested repository or worktree" in problem
    assert shell.run("git diff --name-only main search").split() == ["nested/code", "prompt"]


def test_task_goes_on_without_ignored_files_and_everybody_is_told(shell: Shell) -> None:
    script = """#!/bin/sh -e
        mkdir -p app/build lib; touch app/code app/build/steps.py
        for number in $(seq 400); do touch lib/$number.local; done
        echo "I have added the steps."
    """
    write_program(shell.bin / "agent", script)
    prompt = shell.folder / "review"
    terminal = shell.start(f"{CONDUCT} --review 'cat > {prompt}; echo APPROVED'")
    assert terminal.process.wait() == 0 and terminal.steps[-1]["round"] == 1

    assert any(step.get("detail", "").endswith("app/build/, lib/*.local (400)") for step in terminal.steps)
    answer, _, note = prompt.read_text().partition("## answer:1")[2].partition("## left-out:1")
    assert "I have added the steps." in answer
    assert "\napp/build/\nlib/*.local (400)\n" in note


def test_generated_files_and_published_submodules_cost_no_round(shell: Shell) -> None:
    script = """#!/bin/sh -e
        git submodule add -q "$LIBRARY" added
        for name in build src/__pycache__ node_modules; do mkdir -p $name; touch $name/out; done
    """
    write_program(shell.bin / "agent", script)
    terminal = shell.start(f"{CONDUCT} --check 'mkdir -p build; touch build/out'")
    assert terminal.process.wait() == 0 and terminal.steps[-1]["round"] == 1
    assert shell.run("git diff --name-only main search").split() == [".gitmodules", "added"]


def test_output_of_each_package_and_state_of_tools_are_not_lost_work(shell: Shell) -> None:
    generated = [
        *("web/dist/a.js", "web/coverage/a", "web/.next/a", "web/next-env.d.ts", "core/target/a", "api/htmlcov/a"),
        *(".turbo/a", ".husky/_/a", "coverage.xml", ".coverage.host.17", ".aider.chat.history.md"),
        ".claude/.cc-writes/a",
    ]
    work = ["web/.env.example", "web/src/target/a.js"]
    for name in [*generated, *work, "web/package.json", "core/Cargo.toml", "api/pyproject.toml"]:
        (shell.repo / name).parent.mkdir(parents=True, exist_ok=True)
        (shell.repo / name).touch()
    (shell.repo / ".gitignore").write_text("\n".join([*generated, *work, "dist/"]))
    shell.run("git add -A; git commit -qm Packages")
    assert split_output(describe(shell.repo, read_status(Git(shell.repo)).paths, [])) == ("", dict.fromkeys(work, True))


def test_version_file_is_generated_only_if_it_is_ignored(shell: Shell) -> None:
    shell.run("mkdir shop; touch shop/__init__.py; echo shop/_version.py > .gitignore; git add -A; git commit -qm Shop")
    shell.run("touch shop/_version.py _version.py")
    assert split_output(describe(shell.repo, read_status(Git(shell.repo)).paths, [])) == ("", {"_version.py": False})
