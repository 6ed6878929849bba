"""Scripts that tell too much, each by one planted line: what judges the true ones must find them."""

from __future__ import annotations

import shutil
from pathlib import Path

_READ = "local state = found[1] or ''"
# The file, what stands there once, and what takes its place.
LEAKS = {
    "an answer": ("_ending", "not job.exists or not covered", "not job.exists"),
    "a waking": ("_wake", "and (found[2] or found[3])", ""),
    "a write": ("job_release", "-- check", "redis.call('HINCRBY', key_job(ARGV[7]), 'asked', 1)"),
    "a command": ("_job", _READ, f"{_READ}\n  if found[1] then redis.call('EXISTS', key_job(job_id)) end"),
    "time": ("_job", _READ, f"{_READ}\n  for _ = 1, found[1] and 60 or 0 do redis.call('EXISTS', key_job(job_id)) end"),
}


def planted(folder: Path, leak: str, lua: Path) -> Path:
    """Copy the scripts into a folder, and let one of them tell too much."""
    name, there, instead = LEAKS[leak]
    file = shutil.copytree(lua, folder, dirs_exist_ok=True) / f"{name}.lua"
    text = file.read_text()
    assert text.count(there) == 1
    file.write_text(text.replace(there, instead))
    return folder
