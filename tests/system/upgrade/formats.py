"""What two releases with one schema must have in common. Either version runs this, to print its own as JSON."""

import json
import os
from pathlib import Path

from shampoo_queue.contract.events import EVENT_FIELDS, FIELDS_BY_EVENT
from shampoo_queue.contract.options import JOB_OPTIONS, JobOption
from shampoo_queue.operations.calls.remote import IDENTIFY
from shampoo_queue.storage.keys import KEYS
from tests.server.wire_format import describe_protocol


def describe_option(option: JobOption) -> list[str]:
    """Return everything about an option but its help text."""
    traits = vars(option.type) | {"type": type(option.type).__name__, "script_name": option.script_name}
    traits |= {name: getattr(option, name) for name in ("stored", "in_schedules", "default", "requires", "excludes")}
    return [f"{option.name}: {name}={value!r}" for name, value in traits.items()]


def describe_acls(folder: Path) -> list[str]:
    """Return each word of each ACL file, with the file's name."""
    return [
        f"{path.relative_to(folder)}: {word}" for path in folder.rglob("*.acl") for word in path.read_text().split()
    ]


def describe_wire() -> list[str]:
    """Return each line of the wire format, with the title of its section."""
    sections = (section.splitlines() for section in describe_protocol().split("\n\n"))
    return [IDENTIFY, *(f"{title}: {line.strip()}" for title, *lines in sections for line in lines)]


def describe(tree: Path) -> dict[str, list[str]]:
    """Return the facts about each subject, in no order."""
    return {
        "the ACL files": describe_acls(tree / "deploy/redis"),
        "the wire format": describe_wire(),
        "the options": [line for option in JOB_OPTIONS.values() for line in describe_option(option)],
        "the events": [*(f"{name}: {fields}" for name, fields in FIELDS_BY_EVENT.items()), *EVENT_FIELDS],
        "the keys": [f"{key.name}: {key.type} {key.parts}" for key in KEYS],
    }


if __name__ == "__main__":
    print(json.dumps(describe(Path(os.environ["PYTHONPATH"]))))
