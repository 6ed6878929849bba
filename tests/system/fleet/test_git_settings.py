"""The user's Git settings do not break a plan. An older Git ignores those that it does not know."""

import pytest

from tests.system.fleet.helpers import Shell, write_program

pytestmark = pytest.mark.integration

SETTINGS = """
    add.ignoreErrors=false apply.whitespace=error attr.tree=HEAD branch.autoSetupMerge=always
    branch.autoSetupRebase=always checkout.workers=2 clean.requireForce=true color.diff=always color.grep=always
    color.status=always color.ui=always column.ui=always commit.cleanup=strip commit.verbose=true core.abbrev=4
    core.autocrlf=true core.checkStat=minimal core.commentChar=; core.ignoreStat=true core.logAllRefUpdates=always
    core.preferSymlinkRefs=true core.quotePath=false core.safecrlf=true core.sharedRepository=group
    core.sparseCheckout=true core.splitIndex=true core.untrackedCache=true diff.autoRefreshIndex=false
    diff.external=false diff.ignoreSubmodules=all diff.noPrefix=true diff.orderFile=missing diff.relative=true
    diff.renames=copies feature.experimental=true feature.manyFiles=true fetch.all=true fetch.prune=true
    fetch.pruneTags=true fetch.unpackLimit=1 fetch.writeCommitGraph=true gc.auto=1 gc.pruneExpire=now
    grep.column=true grep.lineNumber=true grep.patternType=fixed hook.lint.command=false hook.lint.event=pre-commit
    hook.test.command=false hook.test.event=pre-push i18n.commitEncoding=ISO-8859-1 i18n.logOutputEncoding=UTF-16
    index.sparse=true init.defaultBranch=lanes init.defaultObjectFormat=sha256 init.defaultRefFormat=reftable
    init.defaultSubmodulePathConfig=true log.decorate=full log.follow=true log.showRoot=false log.showSignature=true
    merge.conflictStyle=zdiff3 merge.ff=only merge.verifySignatures=true protocol.version=0 push.default=nothing
    push.gpgSign=true push.negotiate=true push.pushOption=ci.skip push.useForceIfIncludes=true rerere.enabled=true
    safe.bareRepository=explicit status.branch=true status.showStash=true status.showUntrackedFiles=no
    trailer.separators=# transfer.fsckObjects=true user.useConfigOnly=true
""".split()  # noqa: SIM905 - a list would take a line for each
PLAN = 'repo = "{repo}"\nrounds = 1\n[tasks]\na = {{ prompt = "Café." }}\nb = {{ prompt = "B." }}'
# Both tasks add a line to one file, so the second has a conflict to resolve.
AGENT = """#!/bin/sh -e
task=$(basename "$SHAMPOO_LANE_BRANCH")
{ grep '^[ab]' list || true; echo $task; } | tr -d '\\r' | sort -u > sorted
mv sorted list
echo $task > $task; git add $task
echo secret > .env
"""


@pytest.mark.parametrize("repo", ["repo", "repo.git"])
def test_plan_is_merged(shell: Shell, repo: str) -> None:
    shell.run("""
        git init -q; touch list; echo 1 > version; git add -A; git commit -qm Start; git clone -q --bare . ../repo.git
        echo .env | tee .git/info/exclude > ../repo.git/info/exclude
    """)
    (shell.folder / "search.toml").write_text(PLAN.format(repo=repo), encoding="utf-8")
    write_program(shell.bin / "agent", AGENT)
    variables = {"GIT_CONFIG_GLOBAL": str(shell.folder / "unusual"), "GIT_ICASE_PATHSPECS": "1"}
    shell.run(
        'for each in $ALL; do git config --global "${each%%=*}" "${each#*=}"; done',
        shell.repo,
        ALL=" ".join(SETTINGS),
        **variables,
    )

    command = (
        "shampoo conduct search.toml --code agent --review 'echo APPROVED' --check 'touch -t 200001010000 version'"
    )
    terminal = shell.start(command, shell.folder, **variables)
    assert terminal.process.wait() == 0 and "retrying" not in terminal.output

    directory = shell.folder / repo
    assert shell.run("git diff --name-only main search; git show search:list", directory).split() == [
        *"ab",
        "list",
        *"ab",
    ]
    assert "a: Café." in shell.run("git log --format=%s search", directory)


@pytest.mark.parametrize(("before", "after"), [("files", "reftable"), ("reftable", "files")])
def test_plan_continues_after_the_default_ref_format_has_changed(shell: Shell, before: str, after: str) -> None:
    shell.run("git init -q; git commit -q --allow-empty -m Start")
    command = "shampoo conduct ../search.toml --review 'echo APPROVED' --code 'touch $SHAMPOO_JOB_ID'"
    plan = 'repo = "repo"\n[tasks]\n'
    for ref_format in (before, after):
        plan += f'{ref_format} = {{ prompt = "Do it." }}\n'
        (shell.folder / "search.toml").write_text(plan)
        assert shell.start(command, GIT_DEFAULT_REF_FORMAT=ref_format).process.wait() == 0
        (clone,) = shell.folder.glob("data/*/plans/*/clone")
        (clone / ".git/reftable").mkdir(exist_ok=True)  # as a failed `git init` leaves it
    assert shell.run("git rev-list --count main..search") == "2"
