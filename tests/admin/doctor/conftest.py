"""One rich profile a server, put back before every test."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.admin.doctor.scene import Saved, Scene
from tests.support.queue import Engine


@pytest.fixture(scope="session")
def rich() -> Iterator[dict[str, tuple[Scene, Saved]]]:
    """The rich profiles made so far, by engine."""
    made: dict[str, tuple[Scene, Saved]] = {}
    yield made
    for opened, _ in made.values():
        opened.queue.shampoo.close()


@pytest.fixture
def stage(engine: Engine, rich: dict[str, tuple[Scene, Saved]]) -> Scene:
    """A rich profile on the engine, whole. It is the test's to damage."""
    if engine.name not in rich:
        opened = Scene(engine)
        opened.fill()
        rich[engine.name] = opened, opened.save()
    opened, saved = rich[engine.name]
    opened.load(saved)
    return opened
