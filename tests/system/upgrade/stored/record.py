"""Record what a commit stores, as ``COMMIT.tar.xz``. Run it once for each release that changes a stored format."""

import shutil
import subprocess
import tarfile
import tempfile
from pathlib import Path

import click

from tests.support.programs import require
from tests.support.servers import wait_until
from tests.system.upgrade import sample
from tests.system.upgrade.__main__ import check_out
from tests.system.upgrade.migration import read_schema
from tests.system.upgrade.stored.folder import CLI, CONDUCT, HERE, REPO, WORK, Folder

PLAN = f"""\
repo = "{REPO}"
review = "manual"
check = false
[tasks]
schema = {{ prompt = "Add a table." }}
api = {{ prompt = "Add /searches.", after = ["schema"] }}
"""
KEEP_OPEN = "import shampoo_queue, signal; q = shampoo_queue.Shampoo.connect(); print(flush=True); signal.pause()"
SAVE_SCAN = """
from shampoo_queue import Shampoo, admin
print(next(iter(admin.scan_pages(Shampoo.connect(), admin.ScanState("doctor")))).state.to_json())
"""

WITHOUT_BATCHES = "6c38e2f9"  # 1.8.1, which could share a queue with 2.0.0


def write_pipelines(folder: Folder) -> None:
    """Fill the profile of `pipelines`. On schema 9, a worker that knows no batches ends the jobs of one."""
    for function in ("write_batches", "write_rates", "write_listing", "write_outbox"):
        folder.call("pipelines", function)
    folder.run("pipelines", *CLI, "prune")  # builds the listing index
    tree = folder.tree
    if read_schema(tree) == 9:
        tree = tree.with_name("older")
        check_out(WITHOUT_BATCHES, tree)
    Folder(folder.path, tree).run("pipelines", *CLI, "work", "--kind=uncounted", "--exec=true", "--burst")


def write_long_jobs(folder: Folder) -> None:
    """Fill the profile of `long_jobs`, whose records came with schemas 10 to 12."""
    if read_schema(folder.tree) >= 12:
        folder.call("long_jobs", "write_contracts")
    if read_schema(folder.tree) >= 11:
        folder.call("long_jobs", "write_agent")
    if read_schema(folder.tree) >= 10:
        for function in ("write_jobs", "write_cancellation", "write_schedule", "write_outbox"):
            folder.call("long_jobs", function)


def write_sample(folder: Folder) -> None:
    """Fill the profile, and save what the commit reads from it. Each resumable file stops short of the end."""
    (folder.path / "token").write_text(folder.run("default", sample.__file__, "write"))
    (folder.path / "records.json").write_text(folder.run("default", sample.__file__, "read"))
    folder.run("default", *CLI, "history", "--cursor-file=cursor", "--limit=10")
    folder.run("default", *CLI, "history", "--resume=history.jsonl", "--limit=10")
    folder.run("default", *CLI, "export", "finished", "--resume=finished.jsonl")
    lines = folder.run("default", *CLI, "export").splitlines(keepends=True)
    (folder.path / "export.jsonl").write_text("".join(lines[:10]))
    (folder.path / "scan.json").write_text(folder.run("default", "-c", SAVE_SCAN))


def write_plan(folder: Folder) -> None:
    """Run a plan until its first task waits for a review."""
    folder.configure_git()
    git = [require("git"), "-c", "user.name=Test", "-c", "user.email=test@example.com"]
    for command in (
        "init -q --template= -b main source",
        "-C source commit -q --allow-empty -m Start",
        "clone -q --template= --bare source shop.git",
        "-C shop.git remote remove origin",
    ):
        subprocess.run([*git, *command.split()], cwd=folder.path, check=True)
    (folder.path / "search.toml").write_text(PLAN)
    folder.run("plan", *CLI, "init")
    with folder.start("plan", *WORK, "--checkout-dir=source/clones"), folder.start("plan", *CONDUCT):
        wait_until(lambda: '"pending"' in folder.run("plan", *CLI, "lane", "list"), "a review is due")
    shutil.rmtree(folder.path / "source")
    (folder.path / ".gitconfig").unlink()


def anonymize(member: tarfile.TarInfo) -> tarfile.TarInfo | None:
    """Leave out the files that name this machine, and are not data."""
    if Path(member.name).name in ("valkey.log", "server.lock", "FETCH_HEAD", "logs", "hooks"):
        return None
    return member.replace(uid=0, gid=0, uname="", gname="", deep=False)


@click.command()
@click.argument("commit")
def main(commit: str) -> None:
    """Record what COMMIT stores."""
    with tempfile.TemporaryDirectory() as scratch:
        folder = Folder(Path(scratch, "user").resolve(), Path(scratch, "tree").resolve())
        folder.path.mkdir()
        check_out(commit, folder.tree)
        with folder.start("default", "-c", KEEP_OPEN) as server:
            assert server.stdout
            server.stdout.readline()
            write_plan(folder)
            folder.call("programs", "write")
            write_pipelines(folder)
            write_long_jobs(folder)
            write_sample(folder)
        wait_until(lambda: not (folder.path / "queue/valkey.sock").exists(), "the server stops")
        with tarfile.open(HERE / f"{commit}.tar.xz", "w:xz") as archive:
            archive.add(folder.path, ".", filter=anonymize)


if __name__ == "__main__":
    main()
