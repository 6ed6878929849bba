"""``shampoo work --checkout``, with real Git. The command executes its payload as a shell script."""

import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import psutil
import pytest

from shampoo_queue.contract import JobInfo
from tests.support.cli import PROGRAM, Cli
from tests.support.programs import require
from tests.support.servers import wait_until
from tests.worker.helpers import Harness, is_alive

pytestmark = pytest.mark.integration

WORK = ("work", "--as", "w", "--kind", "k", "--checkout", "--exec", "./agent.sh")
COMMIT = "echo $SHAMPOO_JOB_ID > work && git add work && git commit -qm work"


def git(*arguments: str) -> str:
    identity = ("-c", "user.name=Test", "-c", "user.email=test@example.com")
    return subprocess.check_output([require("git"), *identity, *arguments], text=True).strip()


def create_repo(path: Path, *options: str) -> str:
    git("init", "-q", "-b", "main", *options, str(path))
    (path / "file").write_text(path.name)
    (path / ".gitignore").write_text("cache\nagent.sh\n")
    git("-C", str(path), "add", ".")
    git("-C", str(path), "commit", "-qm", "first")
    return str(path)


@pytest.fixture(autouse=True)
def repo(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The repository in which the worker starts. Git has no configuration."""
    monkeypatch.setenv("GIT_CONFIG_GLOBAL", os.devnull)
    monkeypatch.setenv("GIT_CONFIG_NOSYSTEM", "1")
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / "data"))
    path = tmp_path / "my repo"
    monkeypatch.chdir(create_repo(path))
    Path("agent.sh").write_text("#!/bin/sh\nexec sh -e\n")
    Path("agent.sh").chmod(0o700)
    return path


def enqueue(
    harness: Harness, script: str = "true", *, kind: str = "k", label: str | None = None, **location: Any
) -> str:
    quorum_id = harness.queue.shampoo.registry.quorum_open("p", ["c"])
    location = {"repo": os.getcwd(), "branch": "topic", "base_ref": "main"} | location
    lane = harness.conductor.lane_create(quorum_id=quorum_id, **location)
    return harness.conductor.enqueue(kind=kind, project="p", payload=script, lane_id=lane.lane_id, label=label).job_id


def burst(harness: Harness, *options: str, **env: str) -> None:
    result = Cli(harness.queue).run(*WORK, "--burst", *options, env=harness.env | env)
    assert result.status == 0, result.err


def outputs(harness: Harness, *job_ids: str) -> list[str]:
    return [harness.conductor.result(job_id, timeout=0) for job_id in job_ids]


def pushed_ref(job: JobInfo) -> str:
    assert job.lane
    return f"refs/shampoo/{job.lane.lane_id}/{job.result_ref}"


def refs(repo: str = ".") -> set[str]:
    return set(git("-C", repo, "for-each-ref", "--format=%(refname)").split())


def test_commit_is_pushed_to_a_ref_of_its_own_and_no_branch_moves(harness: Harness, tmp_path: Path) -> None:
    base = git("rev-parse", "main")
    script = f"{COMMIT}; git tag -am tag v1; ! git push -q origin topic; echo $SHAMPOO_LANE_WORKTREE; pwd -P"
    writer = enqueue(harness, script)
    reader = enqueue(harness, "git branch --show-current; ls", branch="topic/next")
    burst(harness, GIT_DIR=os.path.abspath(".git"))
    job = harness.job(writer)
    assert refs() == {"refs/heads/main", pushed_ref(job)}
    assert (git("rev-parse", f"{pushed_ref(job)}^"), git("show", f"{job.result_ref}:work")) == (base, writer)
    assert (git("rev-parse", "main"), harness.job(reader).result_ref) == (base, base)
    named, actual = outputs(harness, writer)[0].splitlines()
    assert named == actual and Path(actual).is_relative_to(tmp_path / "data/shampoo_queue/checkouts")
    assert outputs(harness, reader) == ["topic/next\nfile"]


def test_job_starts_from_its_branch_or_else_from_base_ref(harness: Harness) -> None:
    first = git("rev-parse", "main")
    git("tag", "-am", "release", "v1")
    git("checkout", "-qb", "existing")
    Path("agent.sh").rename("saved")
    Path("agent.sh").write_text("#!/bin/sh\nexit 1\n")  # the lane's own copy must not run
    git("add", "-f", "agent.sh")
    git("commit", "-qm", "second")
    second = git("rev-parse", "HEAD")
    git("checkout", "-q", "main")
    Path("saved").rename("agent.sh")
    bases = {"v1": first, second: second, "origin/existing": second, "refs/heads/existing": second, "": first}
    expected = {enqueue(harness, base_ref=base): commit for base, commit in bases.items()}
    expected[enqueue(harness, branch="existing")] = second
    burst(harness)
    assert {job_id: harness.job(job_id).result_ref for job_id in expected} == expected


def test_next_job_keeps_ignored_files_but_no_leftovers_or_locks(harness: Harness, repo: Path) -> None:
    enqueue(
        harness,
        f"{COMMIT}; git update-index --assume-unchanged file; echo edited > file; echo kept > cache; touch new\n"
        "git init -q nested; mkdir .git/rebase-merge; touch .git/index.lock .git/HEAD.lock .git/refs/heads/topic.lock\n"
        "exit 1",
    )
    show = "cat cache file; echo; ls; git show refs/shampoo/leftovers:file; git ls-tree --name-only shampoo/leftovers"
    second = enqueue(harness, f"test ! -e .git/rebase-merge; {show}")
    burst(harness, "--attempts", "1")
    clean = ["kept", "my repo", "cache", "file"]
    assert outputs(harness, second)[0].splitlines() == [*clean, "edited", ".gitignore", "file", "new", "work"]
    (clone,) = repo.parent.glob("data/shampoo_queue/checkouts/*/0")
    saved = git("-C", str(clone), "rev-parse", "refs/shampoo/leftovers")
    assert f"leftovers as commit {saved}" in harness.conductor.job_log(job_id=second).entries[0].text
    assert refs() == {"refs/heads/main"}


@pytest.mark.direct_only
@pytest.mark.parametrize("label", ["code", "check"])
def test_code_and_check_jobs_keep_only_installed_dependencies(harness: Harness, label: str) -> None:
    Path(".gitignore").write_text("cache\nnode_modules\n.venv\n")
    git("commit", "-qam", "ignore")
    folders = ".venv web/node_modules/cache web/cache cache"
    enqueue(harness, f"git init -q cache; for each in {folders}; do mkdir -p $each; touch $each/old; done", label=label)
    second = enqueue(harness, "find . -name old", label=label)
    burst(harness)
    assert set(outputs(harness, second)[0].split()) == {"./.venv/old", "./web/node_modules/cache/old"}


@pytest.mark.direct_only
def test_files_of_the_installed_project_stay_but_not_in_build_output(harness: Harness) -> None:
    Path(".gitignore").write_text("_version.py\n*.egg-info\nbuild\n")
    Path("shop").mkdir()
    Path("shop/__init__.py").touch()
    git("add", "-A")
    git("commit", "-qm", "package")
    kept = "shop/_version.py shop.egg-info/PKG-INFO"
    enqueue(harness, f"mkdir -p shop.egg-info build/shop; touch {kept} build/shop/_version.py", label="check")
    second = enqueue(harness, f"ls -d {kept} build || true", label="check")
    burst(harness)
    assert set(outputs(harness, second)[0].split()) == set(kept.split())


@pytest.mark.direct_only
def test_kept_environment_looks_outdated_once_the_output_of_its_install_is_removed(harness: Harness) -> None:
    Path("api").mkdir()
    Path("api/pyproject.toml").write_text("[project]")
    git("add", "api")
    git("commit", "-qm", "package")
    enqueue(harness, "touch -t 200001010000 api/pyproject.toml", label="check")
    second = enqueue(harness, "git diff-files --name-only; find api -type f -mtime -1", label="check")
    burst(harness)
    assert outputs(harness, second) == ["api/pyproject.toml"]


@pytest.mark.parametrize(("label", "files"), [("code", "draft\nfile\nwork"), ("check", "file")])
@pytest.mark.parametrize("is_clone_reused", [False, True])
def test_retried_code_job_starts_from_its_own_changes(
    harness: Harness, tmp_path: Path, label: str, files: str, is_clone_reused: bool
) -> None:
    script = f"if [ $SHAMPOO_JOB_ATTEMPT = 1 ]; then {COMMIT}; printf '\\0' > draft; exit 1; fi; ls"
    harness.queue.stop_clock()
    job_id = enqueue(harness, script, label=label)
    others = [enqueue(harness, "ls", label="code") for _ in range(is_clone_reused)]
    burst(harness)
    harness.queue.shampoo.ops.run_now(job_id)
    burst(harness)
    assert outputs(harness, job_id, *others) == [files] + ["file"] * is_clone_reused
    assert not [path for path in (tmp_path / "data").rglob("*") if path.suffix in (".patch", ".draft")]


@pytest.mark.direct_only
def test_retried_code_job_does_not_get_the_mount_points_of_its_sandbox(harness: Harness) -> None:
    crash = """
        mkdir .tool; touch .bashrc .tool/hooks __init__.py committed; echo x > locked; ln -s .bashrc link
        git add committed; git commit -qm Empty
        : > file; chmod a-w .bashrc .tool/hooks committed file locked; exit 1
    """
    show = "git ls-files --cached --others; cat file"
    harness.queue.stop_clock()
    job_id = enqueue(harness, f"if [ $SHAMPOO_JOB_ATTEMPT = 1 ]; then {crash} fi; {show}", label="code")
    burst(harness)
    harness.queue.shampoo.ops.run_now(job_id)
    burst(harness)
    assert outputs(harness, job_id)[0].split() == [".gitignore", "__init__.py", "committed", "file", "link", "locked"]


@pytest.mark.direct_only
def test_draft_with_a_name_that_the_locale_cannot_encode_does_not_stop_the_next_job(harness: Harness) -> None:
    enqueue(harness, "echo x > Müller; exit 1", label="code")
    second = enqueue(harness, "ls", label="code")
    env = harness.env | {"LC_ALL": "C", "PYTHONUTF8": "0", "PYTHONCOERCECLOCALE": "0"}
    assert Cli(harness.queue).process(*WORK, "--burst", "--attempts", "1", env=env).status == 0
    assert outputs(harness, second) == ["file"]


@pytest.mark.direct_only
def test_empty_read_only_file_of_a_finished_job_is_saved(harness: Harness) -> None:
    enqueue(harness, "touch marker; chmod a-w marker", label="code")
    second = enqueue(harness, "git ls-tree --name-only refs/shampoo/leftovers", label="code")
    burst(harness)
    assert "marker" in outputs(harness, second)[0].split()


@pytest.mark.direct_only
def test_retried_code_job_does_not_get_the_files_of_its_worktree(harness: Harness) -> None:
    crash = "touch draft; git worktree add -q tree; exit 1"
    script = f"if [ $SHAMPOO_JOB_ATTEMPT = 1 ]; then {crash}; fi; find * -type f; git worktree add -q tree"
    harness.queue.stop_clock()
    job_id = enqueue(harness, script, label="code")
    enqueue(harness, base_ref="unknown")  # takes the clone, but fails before it has saved the leftovers
    burst(harness)
    harness.queue.shampoo.ops.run_now(job_id)
    burst(harness)
    assert harness.job(job_id).state == "completed"
    assert outputs(harness, job_id) == ["draft\nfile"]


@pytest.mark.direct_only
@pytest.mark.parametrize("label", ["code", "review"])
@pytest.mark.parametrize("status", [0, 1])
def test_next_job_gets_no_worktrees_and_keeps_its_dependencies(
    harness: Harness, tmp_path: Path, label: str, status: int
) -> None:
    Path(".gitignore").write_text("ignored\nnode_modules\n")
    git("commit", "-qam", "ignore")
    script = f"""
        git config extensions.worktreeConfig true
        git checkout -q --detach
        git worktree add -q {tmp_path}/outside topic
        for tree in inside ignored deleted; do git worktree add -q --lock $tree; done
        for tree in . inside ignored; do
            git -C $tree config --worktree job.setting old
            mkdir $tree/node_modules; touch $tree/node_modules/package
        done
        rm -rf deleted
        cp -R inside copied
        exit {status}
    """
    enqueue(harness, script, label=label)
    show = "ls; git worktree list | grep -c .; git config --default unset job.setting"
    second = enqueue(harness, show, label=label)
    burst(harness, "--attempts", "1")
    assert outputs(harness, second)[0].split() == ["file", "node_modules", "1", "unset"]
    assert (tmp_path / "outside/file").exists()


@pytest.mark.direct_only
def test_next_job_can_add_the_same_worktree_of_a_submodule(harness: Harness, tmp_path: Path) -> None:
    other = create_repo(tmp_path / "other")
    git("-c", "protocol.file.allow=always", "submodule", "add", "-q", other, "sub")
    git("commit", "-qm", "submodule")
    update = "git -c protocol.file.allow=always submodule update -q --init"
    script = f"{update}; git -C sub worktree add -q --detach ../cache; cat cache/file"
    jobs = [enqueue(harness, script) for _ in range(2)]
    burst(harness, "--attempts", "1")
    assert outputs(harness, *jobs) == ["other"] * 2


@pytest.mark.direct_only
@pytest.mark.parametrize("path", [("a" * 50 + "/") * 90, "a/" * 1100], ids=["long", "deep"])
@pytest.mark.parametrize("parent", [".", "tree"])
def test_huge_path_beside_a_worktree_does_not_stop_the_next_job(
    harness: Harness, tmp_path: Path, parent: str, path: str
) -> None:
    Path(".gitignore").write_text("node_modules\nignored\n")
    git("commit", "-qam", "ignore")
    enqueue(harness, f"git worktree add -q tree; git worktree add -q ignored; mkdir -p {parent}/node_modules/{path}")
    second = enqueue(harness, "git worktree add -q ignored; echo started")
    try:
        burst(harness, "--attempts", "1")
    finally:
        subprocess.run(["rm", "-rf", tmp_path / "data"], check=True)  # pytest cannot remove so deep a path
    assert outputs(harness, second) == ["started"]


@pytest.mark.direct_only
def test_damaged_worktree_does_not_stop_the_next_job(harness: Harness) -> None:
    damages = ("echo x > tree/.git", "rm .git/worktrees/tree/gitdir", "printf '%040d' 0 > .git/worktrees/tree/HEAD")
    jobs = []
    for damage in damages:
        enqueue(harness, f"git worktree add -q tree; {damage}; exit 1")
        jobs.append(enqueue(harness, "ls"))
    burst(harness, "--attempts", "1")
    assert outputs(harness, *jobs) == ["file"] * len(damages)


@pytest.mark.direct_only
def test_damaged_clone_is_replaced_and_the_worker_s_repository_is_untouched(harness: Harness, repo: Path) -> None:
    Path("file").write_text("uncommitted")
    damages = ("rm -rf .git/objects/*", "echo x > .git/HEAD", f"rm -rf .git; ln -s '{repo}/.git' .git", 'rm -rf "$PWD"')
    jobs = []
    for damage in damages:
        enqueue(harness, f"{damage}; exit 1")
        jobs.append(enqueue(harness, "cat file"))
    burst(harness, "--attempts", "1", "--checkout-dir", "clones")
    assert outputs(harness, *jobs) == ["my repo"] * len(damages)
    assert (refs(), Path("file").read_text()) == ({"refs/heads/main"}, "uncommitted")


def test_job_cannot_redirect_git_through_the_clone(harness: Harness, repo: Path, tmp_path: Path) -> None:
    other = create_repo(tmp_path / "other")
    marker = tmp_path / "ran"
    git("config", "--file=.gitmodules", "submodule.sub.path", "sub")
    git("config", "--file=.gitmodules", "submodule.sub.url", other)
    git("update-index", "--add", "--cacheinfo", f"160000,{git('-C', other, 'rev-parse', 'HEAD')},sub")
    git("add", ".gitmodules")
    git("commit", "-qm", "submodule")
    tamper = f"""
        {COMMIT}
        git config 'url.{other}.insteadOf' '{repo}'
        git config submodule.recurse true
        git config filter.x.clean 'touch {marker}'
        echo '* filter=x' > .gitattributes
        mkdir -p .git/hooks
        for hook in pre-push post-checkout pre-commit; do
            printf '#!/bin/sh\\ntouch {marker}' > .git/hooks/$hook; chmod +x .git/hooks/$hook
        done
    """
    first = enqueue(harness, tamper)
    enqueue(harness, f"{tamper}\nexit 1")
    last = enqueue(harness, "git commit -q --allow-empty -m next; cat file; ls sub")
    burst(harness, "--attempts", "1")
    assert outputs(harness, last) == ["my repo"]
    assert pushed_ref(harness.job(first)) in refs()
    assert (refs(other), marker.exists()) == ({"refs/heads/main"}, False)


def test_submodule_that_a_job_has_moved_is_not_committed_by_the_next(harness: Harness, tmp_path: Path) -> None:
    other = create_repo(tmp_path / "other")
    git("-c", "protocol.file.allow=always", "submodule", "add", "-q", other, "sub")
    git("commit", "-qm", "submodule")
    update = "git -c protocol.file.allow=always submodule update -q --init"
    enqueue(harness, f"{update}; git -C sub -c user.name=A -c user.email=a@b commit -q --allow-empty -m moved")
    second = enqueue(harness, f"git add -A; git status --short; {update}; cat sub/file")
    burst(harness)
    assert outputs(harness, second) == ["other"]


def test_hostile_lane_is_refused_before_git_runs(harness: Harness, repo: Path, tmp_path: Path) -> None:
    other = create_repo(tmp_path / "other")
    git("clone", "-q", "--bare", other, f"{repo}.git")
    git("remote", "add", "origin", other)
    Path("link").symlink_to(other)
    forbidden = [other, "link", "origin", f"{repo}/../other", f"file://{repo}/%2e%2e/other", f"{repo}.git"]
    forbidden += [create_repo(repo / "nested"), f"{repo}/link/../other", "https://example.com/repo"]
    left_to_others = [enqueue(harness, repo=name) for name in forbidden]
    cases = [
        ({"repo": "--upload-pack=touch ran"}, "invalid repo"),
        ({"repo": "ext::sh -c touch% ran"}, "invalid repo"),
        ({"branch": "topic:refs/heads/main"}, "invalid branch"),
        ({"base_ref": "--output=ran"}, "invalid base_ref"),
        ({"repo": ""}, "has a repo and a branch"),
        ({"branch": ""}, "has a repo and a branch"),
    ]
    expected = {enqueue(harness, **location): message for location, message in cases}
    expected[harness.create()] = "has a repo and a branch"
    burst(harness)
    for job_id, message in expected.items():
        job = harness.job(job_id)
        assert (job.state, job.attempts) == ("failed", 1) and message in str(job.reason)
    for job in map(harness.job, left_to_others):
        assert (job.state, job.attempts) == ("queued", 0) and "--allow-repo" in job.errors[-1].message
    assert not list((tmp_path / "data/shampoo_queue/checkouts").iterdir())


@pytest.mark.direct_only
def test_spellings_of_a_repository_share_a_clone(harness: Harness, repo: Path, tmp_path: Path) -> None:
    (tmp_path / "link").symlink_to(repo)
    spellings = (f"{repo}/.git/", repo.as_uri(), str(tmp_path / "link"))
    jobs = [enqueue(harness, "pwd", repo=spelling) for spelling in spellings]
    Path("deep").mkdir()
    os.chdir("deep")
    burst(harness, "--exec", "A='b c' exec '../agent.sh'|cat")
    assert len(set(outputs(harness, *jobs))) == 1


@pytest.mark.direct_only
@pytest.mark.parametrize("command", ["OUT=build/x; echo $OUT", "#!/bin/sh\n[ $? = 0 ] && echo build/x"])
def test_assignment_or_comment_is_not_taken_for_the_program(harness: Harness, command: str) -> None:
    job_id = enqueue(harness)
    burst(harness, "--exec", command)
    assert outputs(harness, job_id) == ["build/x"]


@pytest.mark.direct_only
def test_allow_repo_replaces_the_default(harness: Harness, tmp_path: Path) -> None:
    other = create_repo(tmp_path / "other", "--object-format=sha256")
    allowed = enqueue(harness, COMMIT, repo="https://example.invalid/other.git/")
    refused = [enqueue(harness), enqueue(harness, repo="https://example.invalid/other/../more")]
    rewrite = {"GIT_CONFIG_KEY_0": f"url.{other}.insteadOf", "GIT_CONFIG_VALUE_0": "https://example.invalid/other"}
    burst(harness, "--allow-repo", "https://example.invalid/other", GIT_CONFIG_COUNT="1", **rewrite)
    assert pushed_ref(harness.job(allowed)) in refs(other)
    assert [harness.job(job_id).state for job_id in refused] == ["queued"] * 2


@pytest.mark.direct_only
def test_each_kind_has_a_clone_inside_the_folder(harness: Harness, tmp_path: Path) -> None:
    jobs = [enqueue(harness, "pwd -P", kind=kind) for kind in ("k", "..", "../../k")]
    burst(harness, "--kind", "..", "--kind", "../../k", "--checkout-dir", "../clones")
    paths = {Path(output) for output in outputs(harness, *jobs)}
    assert [path.parent.parent for path in paths] == [tmp_path / "clones"] * 3


def test_failed_checkout_costs_an_attempt_unless_the_repository_is_unreachable(
    harness: Harness, tmp_path: Path
) -> None:
    missing = str(tmp_path / "missing")
    Path(".gitattributes").write_text("file filter=vault\n")
    git("add", ".gitattributes")
    git("commit", "-qm", "filter")
    (tmp_path / "config").write_text('[filter "vault"]\nsmudge = false\nrequired = true\n')
    jobs = [enqueue(harness, repo=missing), enqueue(harness, base_ref="unknown"), enqueue(harness)]
    options = ("--allow-repo", missing, "--allow-repo", ".", "--attempts", "1")
    burst(harness, *options, GIT_CONFIG_GLOBAL=str(tmp_path / "config"))
    outcomes = [(job.attempts, job.errors[-1].type) for job in map(harness.job, jobs)]
    assert outcomes == [(0, "FetchFailed"), (1, "CheckoutFailed"), (1, "CheckoutFailed")]


@pytest.mark.slow
def test_lfs_content_is_pushed_with_its_commit(
    harness: Harness, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    require("git-lfs")
    monkeypatch.setenv("GIT_CONFIG_GLOBAL", str(tmp_path / "config"))
    git("lfs", "install", "--skip-repo")
    job_id = enqueue(harness, "git lfs track '*.bin'; echo picture > new.bin; git add -A; git commit -qm work")
    burst(harness, GIT_CONFIG_GLOBAL=str(tmp_path / "config"))
    assert git("cat-file", "--filters", f"{harness.job(job_id).result_ref}:new.bin").startswith("version https://")
    assert [path.read_text() for path in Path(".git/lfs/objects").glob("*/*/*")] == ["picture\n"]


def test_push_is_repeated_and_then_fails_the_attempt(harness: Harness, repo: Path) -> None:
    hook = repo / ".git/hooks/pre-receive"
    hook.write_text("#!/bin/sh\necho >> pushes; echo the disk is full; test $(wc -l < pushes) -gt 4\n")
    hook.chmod(0o700)
    rejected = enqueue(harness, COMMIT)
    accepted = enqueue(harness, COMMIT)
    burst(harness, "--attempts", "1")
    job = harness.job(rejected)
    assert (job.state, job.result_ref or None, job.errors[0].type) == ("failed", None, "PushFailed")
    assert "the disk is full" in job.errors[0].message
    assert refs() == {"refs/heads/main", pushed_ref(harness.job(accepted))}


@contextmanager
def spawn(harness: Harness, *options: str) -> Iterator[psutil.Process]:
    with subprocess.Popen([*PROGRAM, *WORK, *options], env=Cli(harness.queue).environment(harness.env)) as worker:
        try:
            yield psutil.Process(worker.pid)
        finally:
            worker.kill()


def test_command_that_exits_with_0_after_sigterm_pushes_nothing(harness: Harness, tmp_path: Path) -> None:
    # The detached process keeps the wait going for two seconds, so the handler has time to push.
    linger = f"trap 'sleep 2; exit' TERM; touch {tmp_path}/started; while :; do sleep 0.1; done"
    detach = f'{require("setsid")} sh -c "{linger}" > /dev/null 2>&1'
    job_id = enqueue(harness, f"{COMMIT}; trap 'exit 0' TERM; {detach} & wait")
    with spawn(harness, "--exec", "exec sh", "--grace-seconds", "0") as worker:
        wait_until((tmp_path / "started").exists, "the command has committed")
        worker.terminate()
        wait_until(lambda: not is_alive(worker.pid), "the worker has exited")
    assert refs() == {"refs/heads/main"}
    assert harness.events(job_id)[-1] == "deferred"


@contextmanager
def freeze(worker: psutil.Process) -> Iterator[list[psutil.Process]]:
    """Stop a worker and all its descendants, as a suspended machine would. Yield them, and kill them on exit."""
    processes = [worker, *worker.children(recursive=True)]
    for process in processes:
        with suppress(psutil.NoSuchProcess):  # such as a `mkdir` that a test has waited for
            process.suspend()
    try:
        yield processes
    finally:
        for process in processes:
            with suppress(psutil.NoSuchProcess):
                process.kill()


@pytest.mark.slow
def test_late_push_of_a_frozen_worker_changes_nothing(harness: Harness, repo: Path, tmp_path: Path) -> None:
    gate = tmp_path / "gate"
    os.mkfifo(gate)
    hook = repo / ".git/hooks/pre-receive"
    hook.write_text(f"#!/bin/sh\nif mkdir pushing; then read line < {gate}; fi\n")
    hook.chmod(0o700)
    git("branch", "topic")
    job_id = enqueue(harness, "git commit -q --allow-empty -m $SHAMPOO_JOB_ATTEMPT; pwd")
    with spawn(harness, "--lease-seconds", "5") as worker:
        wait_until((repo / ".git/pushing").exists, "the first attempt pushes")
        with freeze(worker) as processes, spawn(harness):
            job = harness.wait(job_id)
            for process in processes:
                with suppress(psutil.NoSuchProcess):
                    if process.name().startswith(("git", "pre-receive", "sh")):
                        process.resume()
            gate.write_text("go\n")
            wait_until(lambda: len(refs()) == 4, "the late push has arrived")
            for process in processes:
                with suppress(psutil.NoSuchProcess):
                    process.resume()
            worker.terminate()
            wait_until(lambda: not is_alive(worker.pid), "the first worker has exited")
    assert harness.job(job_id).result_ref == job.result_ref
    assert git("log", "-1", "--format=%s", pushed_ref(job)) == "2"
    assert git("rev-parse", "topic") == git("rev-parse", "main")
    assert outputs(harness, job_id)[0].endswith("/1")  # the frozen worker held the first clone


@pytest.mark.slow
@pytest.mark.direct_only
def test_clone_is_not_reused_while_a_killed_worker_s_command_lives(harness: Harness, tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "gate")
    enqueue(harness, f": > {tmp_path}/started; read line < {tmp_path}/gate")
    with spawn(harness) as worker:
        wait_until((tmp_path / "started").exists, "the command has started")
        with freeze(worker):
            for process in [*worker.children(), worker]:
                process.send_signal(signal.SIGKILL)
            during = enqueue(harness, "basename $PWD")
            burst(harness)
    after = enqueue(harness, "basename $PWD")
    burst(harness)
    assert outputs(harness, during, after) == ["1", "0"]


@pytest.mark.direct_only
@pytest.mark.parametrize(
    "arguments, message",
    [
        ("--checkout", "not in a Git repository"),
        ("--checkout --allow-repo ext::sh", "invalid repo"),
        ("--checkout --allow-repo . --checkout-dir /dev/null/clones", "another --checkout-dir"),
        ("--allow-repo .", "need --checkout"),
        ("--checkout-dir .", "need --checkout"),
    ],
)
def test_invalid_options_claim_nothing(harness: Harness, arguments: str, message: str) -> None:
    job_id = enqueue(harness)
    os.chdir("/")
    result = Cli(harness.queue).run("work", "--as", "w", "--burst", "--kind", "k", "--exec", "true", *arguments.split())
    assert (result.status, harness.events(job_id)) == (2, ["created"])
    assert message in result.err


def test_git_error_after_the_command_uses_its_attempt(harness: Harness) -> None:
    job_id = enqueue(harness, "echo damaged > .git/index", label="check")
    burst(harness, "--attempts", "1")
    job = harness.job(job_id)
    assert (job.state, job.errors[0].type) == ("failed", "WorkerError")
