"""The names that may reach Git, and how it is run."""

import os
import subprocess
from pathlib import Path

import pytest

from shampoo_queue.contract.errors import ConfigurationError
from shampoo_queue.util.git import Git, GitError, check_branch, check_repo, is_commit_id
from tests.support.programs import require
from tests.support.servers import wait_until
from tests.worker.helpers import is_alive


def test_urls_are_kept_and_paths_are_resolved(tmp_path: Path) -> None:
    urls = ["https://example.com/a.git", "ssh://git@example.com:22/a", "git@example.com:a/b.git", "git://[::1]/a"]
    assert [check_repo(url) for url in urls] == urls
    (tmp_path / "link").symlink_to("a b")
    paths = ["a b", "./x:y/../a b/", "link", (tmp_path / "a b").as_uri()]
    assert {check_repo(path, tmp_path) for path in paths} == {str(tmp_path / "a b")}


@pytest.mark.parametrize(
    "repo",
    [
        "",
        "--upload-pack=id",
        "ext::sh -c id",
        "fd::0",
        "helper://host/a",
        "ssh://-oProxyCommand=id/a",
        "ssh://user@-oProxyCommand=id/a",
        "host:-a",
        "file://host/a",
        "file:///a%00",
        "a\nb",
        "https://host/a%0ahost=b",
        "https://user:hunter2@host/a",
        "https://user:hunter2/x@host/a",
        "user:hunter2@host:a",
        "https://host/a?token=hunter2",
    ],
)
def test_invalid_repo_is_rejected_without_its_password(repo: str) -> None:
    with pytest.raises(ConfigurationError, match="invalid repo") as caught:
        check_repo(repo)
    assert "hunter2" not in str(caught.value)


def test_branch_cannot_be_an_option_a_refspec_or_an_expression() -> None:
    for name in ("main", "lanes/plan/é-1.2", "a@b+c"):
        assert check_branch(name) == name
    invalid = "-f +a a:b a* ^a a~1 a..b ../a a/.b a//b /a a/ a. a.lock a.lock/b a@{1} @ HEAD refs/heads/a a\\b a? a[b"
    for name in [*invalid.split(), "", "a b", "a\n"]:
        with pytest.raises(ConfigurationError, match="invalid branch"):
            check_branch(name)


def test_commit_id_is_complete() -> None:
    candidates = ["a" * 40, "0" * 64, "a" * 39, "a" * 41, "a" * 40 + "\n", "HEAD"]
    assert list(filter(is_commit_id, candidates)) == candidates[:2]


@pytest.fixture
def git(tmp_path: Path) -> Git:
    subprocess.run([require("git"), "init", "-q", tmp_path], check=True)
    environment = {"PATH": os.environ["PATH"], "GIT_CONFIG_NOSYSTEM": "1", "GIT_DIR": "/elsewhere"}
    return Git(tmp_path, environment=environment)


@pytest.mark.integration
def test_commit_runs_no_hook_and_keeps_a_configured_identity(git: Git) -> None:
    hook = git.directory / ".git/hooks/pre-commit"
    hook.write_text("#!/bin/sh\nexit 1\n")
    hook.chmod(0o700)
    git.run("config", "user.name", "Ada")
    git.configure(git.missing_identity())
    assert git.find_commit("HEAD") is None
    git.run("commit", "--allow-empty", "--file=-", stdin="first")
    assert git.run("log", "--format=%H %an %ae %s") == f"{git.find_commit('HEAD')} Ada shampoo@localhost first"


@pytest.mark.integration
def test_helpers_and_enclosing_repositories_are_not_used(git: Git) -> None:
    git.run("config", "protocol.ext.allow", "always")
    with pytest.raises(GitError, match="transport 'ext' not allowed"):
        git.run("ls-remote", "ext::true")
    (git.directory / "inner").mkdir()
    with pytest.raises(GitError, match="not a git repository"):
        Git(git.directory / "inner").run("status")


@pytest.mark.integration
def test_settings_are_written_as_they_are(git: Git) -> None:
    settings = {"user.name": ' A "B" \\n; #C\nD ', "url.https://a.example/b.insteadof": "b:"}
    git.configure(settings)
    assert {name: git.run("config", name) for name in settings} == settings


@pytest.mark.integration
def test_streamed_names_can_be_passed_back(git: Git) -> None:
    blob = git.run("hash-object", "-w", "--stdin")
    names = sorted([*(f"{number:0200}" for number in range(1000)), "caf\udce9"])
    git.run("update-index", "-z", "--index-info", stdin="".join(f"100644 {blob}\t{name}\0" for name in names))
    assert list(git.stream("ls-files", "-z")) == names
    git.unstage(names)
    assert not git.run("ls-files")


@pytest.mark.integration
def test_error_has_no_password(git: Git) -> None:
    with pytest.raises(GitError, match=r"git checkout failed .*https://\*\*\*@host"):
        git.run("checkout", "https://user:hunter2@host/a")


@pytest.mark.integration
@pytest.mark.slow
def test_timeout_kills_the_children_of_git(git: Git) -> None:
    git.run("config", "alias.hang", "!echo $$ > pid; exec sleep 300")
    with pytest.raises(GitError, match="did not finish within 3 seconds"):
        Git(git.directory, timeout_seconds=3).run("hang")
    wait_until(lambda: not is_alive(int((git.directory / "pid").read_text())), "the child is dead")
