from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.system.fleet.helpers import Shell


@pytest.fixture
def shell(tmp_path: Path) -> Iterator[Shell]:
    with closing(Shell(tmp_path)) as shell:
        yield shell
