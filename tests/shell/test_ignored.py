"""A plan's code job never pushes a file that the user's repository ignores."""

import pytest

from shampoo_queue.shell.uncommitted import split_output
from tests.shell.checkouts import Project

pytestmark = pytest.mark.integration

EXCLUDE = "mkdir -p .git/info; echo .env > .git/info/exclude"
RULES = {
    "info/exclude": EXCLUDE,
    "untracked .gitignore": "mkdir app; echo /.env > app/.gitignore",
    "folder that ignores itself": "mkdir app; echo '*' > app/.gitignore",
    "uncommitted edit": "echo .env >> .gitignore",
    "core.excludesFile": "echo .env > ../rules; git config core.excludesFile ../rules",
    "core.ignoreCase": "echo .ENV > .git/info/exclude; git config core.ignoreCase true",
    "rule on another branch": "git checkout -qb next; echo .env >> .gitignore; git commit -qam Rule",
    "linked folder": "ln -s .. app; echo /app > .git/info/exclude",
}
WORK = "mkdir app; echo secret > app/.env; touch feature"


@pytest.fixture(autouse=True)
def _commit_files(project: Project) -> None:
    project.run(
        "printf 'build/\\n.env.example\\n*.key\\n' > .gitignore; echo 1 > a.cfg; git add -A; git commit -qm Start"
    )


def code(project: Project, script: str, *, commit: bool = True) -> tuple[list[str], dict[str, bool]]:
    """Run a code job. Return the paths that its pushed commits change, and those that it reports as left out."""
    with project.open("code") as clone:
        project.run(script, clone)
        head, left_out = clone.publish(commit=commit, is_for_plan=True)
        paths = project.run(f"git log -m --format= --name-only origin/main..{head}", clone)
    return sorted(set(paths.split())), split_output(left_out)[1]


@pytest.mark.parametrize("rule", RULES.values(), ids=list(RULES))
def test_file_that_is_ignored_by_any_means_is_left_out(project: Project, rule: str) -> None:
    project.run(rule)
    assert code(project, WORK) == (["feature"], {"app/": True})


@pytest.mark.parametrize("commit", [False, True])
@pytest.mark.parametrize(
    "script",
    [
        "git add -A; git commit -qm Work",
        "git add -A; git commit -qm Work; git rm -q app/.env; git commit -qm Undo",
        "git add feature; git commit -qm Work; git add app",
        "echo '!.env' > app/.gitignore; git add feature app/.env; git commit -qm Work",
        "touch a.key; git add -f feature a.key; git commit -qm Work",
    ],
    ids=["committed", "deleted again", "staged", "negated", "forced"],
)
def test_agent_cannot_commit_it(project: Project, script: str, commit: bool) -> None:
    project.run(EXCLUDE)
    paths, left_out = code(project, f"{WORK}; {script}; rm -f app/.gitignore", commit=commit)
    assert paths == ["feature"] and all(left_out.values())


def test_rules_of_a_bare_repository_and_of_the_clone_around_the_worker_count(
    project: Project, monkeypatch: pytest.MonkeyPatch
) -> None:
    project.run(f"git clone -q --bare . ../shop.git; echo bare > ../shop.git/info/exclude; {EXCLUDE}")
    project.repo = str(project.folder / "shop.git")
    monkeypatch.chdir(project.tree)
    assert code(project, f"{WORK}; touch bare")[0] == ["feature"]


def test_rules_of_an_unrelated_repository_do_not_count(project: Project, monkeypatch: pytest.MonkeyPatch) -> None:
    project.run("git init -q ../other; cd ../other; git commit -q --allow-empty -m Other; echo '*' > .gitignore")
    monkeypatch.chdir(project.folder / "other")
    assert code(project, "touch feature") == (["feature"], {})


def test_tracked_files_and_those_of_a_merged_branch_are_kept(project: Project) -> None:
    project.run(
        "git checkout -qb other; touch b.cfg; git add -A; git commit -qm Other; echo '*.cfg' > .git/info/exclude"
    )
    script = "echo 2 > a.cfg; touch c.cfg; git add -A; git commit -qm Work; git merge -q --no-edit origin/other"
    assert code(project, script, commit=False) == (["a.cfg", "b.cfg"], {"c.cfg": True})


def test_task_may_change_a_committed_rule_but_not_for_a_file_of_the_user(project: Project) -> None:
    project.run("touch mine.key")
    script = ": > .gitignore; mkdir build; touch build/steps.py mine.key"
    assert code(project, script) == ([".gitignore", "build/steps.py"], {"mine.key": True})


def test_odd_names_are_matched(project: Project) -> None:
    project.run("echo '*.env' > .git/info/exclude")
    assert code(project, r"""touch feature ':!a.env' '*.env' "$(printf 'a\nb.env')" Müller.env""")[0] == ["feature"]


def test_ignored_nested_repository_is_reported_as_ignored(project: Project) -> None:
    project.run("echo tools/ > .git/info/exclude")
    script = "touch feature; git init -q tools; git -C tools commit -q --allow-empty -m Tools"
    assert code(project, script) == (["feature"], {"tools/": True})


def test_job_outside_a_plan_may_commit_it(project: Project) -> None:
    project.run(EXCLUDE)
    with project.open("deploy") as clone:
        head = project.run(f"{WORK}; git add -A; git commit -qm Work; git rev-parse HEAD", clone)
        assert clone.publish(commit=False, is_for_plan=False) == (head, "")


def test_draft_is_saved_without_it(project: Project) -> None:
    project.run(EXCLUDE)
    with project.open("code") as clone:
        project.run(WORK, clone)
    with project.open("code") as clone:
        saved = project.run("git log --format= --name-only origin/main..refs/shampoo/leftovers", clone)
        assert (saved, project.run("ls", clone).split()) == ("feature", ["a.cfg", "feature"])


def test_check_is_not_said_to_create_it(project: Project) -> None:
    project.run(EXCLUDE)
    with project.open("check") as clone:
        project.run(WORK, clone)
        assert clone.list_new_files() == ["feature"]
