"""Whatever bytes come, a parser reads them or refuses them in its own words. `fuzz` looks for others, for longer."""

from __future__ import annotations

import random

import pytest

from tests.system.security.frames import damaged
from tests.system.security.parsers import PARSERS


@pytest.mark.parametrize("name", PARSERS)
def test_a_parser_reads_what_is_sound_and_survives_a_sample_of_what_is_not(name: str) -> None:
    parser, chance = PARSERS[name], random.Random(name)
    assert parser.survive(parser.seed)
    for _ in range(1000):
        parser.survive(damaged(chance, parser.seed))
