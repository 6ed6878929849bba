"""Keep the changes of an attempt that did not finish, so that the job's next attempt can start from them.

An attempt may be killed at any moment, so it only marks its clone: `2.draft` says which job works in the clone `2`.
The next job in that clone turns what it finds into a patch beside the clones, where a retry in any of them finds it.
"""

import hashlib
import time
from contextlib import suppress
from pathlib import Path

from shampoo_queue.util.git import Git
from shampoo_queue.util.reading import read_marker

KEEP_SECONDS = 7 * 86_400  # older patches are deleted, because their job may never run here again


def mark(clone: Path, job_id: str, start: str) -> None:
    """Record that the clone's changes since the commit ``start`` are a draft of this job."""
    _marker(clone).write_text(f"{_hash(job_id)} {start}")


def unmark(clone: Path) -> None:
    """Record that the clone has no draft."""
    _marker(clone).unlink(missing_ok=True)


def is_marked(clone: Path) -> bool:
    """Return whether the clone has a draft, which means that its last code job did not finish."""
    return _marker(clone).exists()


def list_clones(folder: Path, job_id: str) -> list[str]:
    """Return the names of the clones that are marked for a job."""
    return [marker.stem for marker in folder.glob("*.draft") if _read(marker)[0] == _hash(job_id)]


def save(git: Git, commit: str) -> None:
    """If the clone is marked, save the changes from the marker's commit to ``commit`` as a patch. Raises `GitError`."""
    name, start = _read(_marker(git.directory))
    if not start:
        return
    folder = git.directory.parent
    for patch in folder.glob("*.patch"):
        with suppress(FileNotFoundError):  # another worker may have just deleted the patch
            if patch.stat().st_mtime < time.time() - KEEP_SECONDS:
                patch.unlink()
    if git.call("diff-tree", "-r", "--quiet", start, commit).returncode:
        git.run("diff-tree", "--patch", "--binary", f"--output={folder / name}.patch", start, commit)


def find_patch(clone: Path, job_id: str) -> Path:
    """Return where a job's patch is, if it has one."""
    return clone.with_name(f"{_hash(job_id)}.patch")


def _marker(clone: Path) -> Path:
    return clone.with_suffix(".draft")


def _read(marker: Path) -> tuple[str, str]:
    """Return the hash of the job's ID and the commit that it started from. Both are empty if there is no marker."""
    name, _, start = read_marker(marker).partition(" ")
    return name, start


def _hash(job_id: str) -> str:
    """A client chooses the ID, so it must not become part of a path."""
    return hashlib.sha256(job_id.encode()).hexdigest()[:32]
