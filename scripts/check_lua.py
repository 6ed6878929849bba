"""Check two rules of the Lua that no linter knows. Exits with status 1 if one is broken.

- A module requires only modules of its own layer or of a lower one.
- The tables that many modules share use only the fields that their owner's header lists.
"""

import re
import sys
from collections.abc import Iterator
from pathlib import Path

from shampoo_queue.transport import scripts

# Folders, lowest first. "" has the generated modules.
LAYERS = (
    ("",),
    ("lib",),
    ("engine/store",),
    ("engine/scheduling",),
    ("engine/lifecycle",),
    ("engine/claim",),
    ("engine/views",),
    ("engine/creation",),
    ("engine/doctor", "engine/upgrade"),
    ("entry",),
    ("jobs", "batches", "lanes", "schedules", "registry", "queries", "manage"),
    ("cli",),
)
LEVELS = {folder: level for level, folders in enumerate(LAYERS) for folder in folders}

# The variable that holds each shared table, and the file that lists its fields.
SHARED_TABLES = {
    "ctx": "lib/context.lua",
    "queue": "engine/store/queues.lua",
    "chunk": "engine/claim/claims.lua",
    "batch": "engine/store/batches.lua",
}


def check_layers(name: str, code: str) -> Iterator[str]:
    """Yield a problem for each `require` that points up. ``name`` is the file's path in the Lua folder."""
    folder = name.rpartition("/")[0]
    if folder not in LEVELS:
        yield f"{name} is in no layer: move it, or add its folder to LAYERS in scripts/check_lua.py"
        return
    for module in re.findall(r"require\('([\w.]+)'\)", code):
        required_folder = module.replace(".", "/").rpartition("/")[0]
        if LEVELS.get(required_folder, 0) > LEVELS[folder]:
            yield f"{name} requires {module}, which is in a higher layer: move the shared code down"


def read_fields(source: str, subject: str) -> set[str]:
    """Return the fields in the comment that starts with "The fields of <subject>". Each row starts with some."""
    comment = source.partition(f"-- The fields of {subject}")[2].partition("\nlocal ")[0]
    rows = re.findall(r"^--   (\w+(?:, \w+)*)  ", comment, re.MULTILINE)
    return {field for row in rows for field in row.split(", ")}


def find_problems(folder: Path) -> list[str]:
    """Return a message for each broken rule."""
    problems: list[str] = []
    sources = {path.relative_to(folder).as_posix(): path.read_text("utf-8") for path in sorted(folder.rglob("*.lua"))}
    for name, source in sources.items():
        code = re.sub(r"-- .*", "", source)
        problems += check_layers(name, code)
        for variable, owner in SHARED_TABLES.items():
            used = set(re.findall(rf"\b{variable}\.(\w+)", code))
            for field in sorted(used - read_fields(sources[owner], f"`{variable}`")):
                problems.append(f"{name} uses {variable}.{field}: list it, with its owner, in {owner}")
    return problems


if __name__ == "__main__":
    sys.exit("\n".join(find_problems(scripts.folder())) or 0)
