"""Key names."""

import pytest
from redis.crc import key_slot

from shampoo_queue.storage import keys
from tests.support.queue import Queue


@pytest.mark.parametrize(
    ("parts", "suffix"),
    [(("a:b", "c"), "a%3Ab:c"), (("a", "b:c"), "a:b:c"), (("a%3Ab", "c"), "a%253Ab:c"), (("", "c"), ":c")],
)
def test_python_and_lua_escape_parts_alike(queue: Queue, parts: tuple[str, str], suffix: str) -> None:
    expected = f"shampoo:{{p}}:ready:{suffix}"
    project, kind = parts
    queue.principal("boss", project, conductor=True).job_create(project=project, kind=kind)
    assert keys.build_key("p", "ready", *parts) == expected
    assert queue.command("EXISTS", queue.key("ready", *parts))


def test_braces_in_a_part_do_not_change_the_slot() -> None:
    assert key_slot(keys.build_key("p", "job", "}{other}").encode()) == key_slot(b"p")


def test_no_profile_can_share_the_global_keys() -> None:
    assert not keys.PROFILE.fullmatch(keys.GLOBAL_PROFILE)
