"""`make check` rejects an import by a string, which the import contracts cannot see."""

from pathlib import Path

import pytest

from scripts.check_imports import check_file, find_problems


@pytest.mark.parametrize(
    ("name", "source"),
    [
        ("util/new.py", 'import_module("shampoo_queue.django.messages")'),
        ("util/new.py", 'load = cache(import_module); load("shampoo_queue.worker")'),
        ("util/new.py", 'ADAPTER = "shampoo_queue.sqlalchemy.store:SqlStore"'),
        ("util/new.py", 'importlib.import_module(f"shampoo_queue.{name}")'),
        ("util/new.py", '__import__("shampoo_queue." + name)'),
        ("util/new.py", 'import_module("shampoo_queue").App'),
        ("util/new.py", 'import_module("..worker", __package__)'),
        ("util/new.py", 'import_module(f"{__package__}.git")'),
        ("util/__init__.py", 'import_module("shampoo_queue.worker")'),
        ("cli/new.py", 'import_module("shampoo_queue.client")'),
        ("cli/new.py", 'import_module("shampoo_queue.django")'),
    ],
)
def test_string_import_is_rejected(tmp_path: Path, name: str, source: str) -> None:
    (tmp_path / name).parent.mkdir()
    (tmp_path / name).write_text(f"\n{source}")
    (problem,) = find_problems(tmp_path)
    assert problem.startswith(f"{name}:2 names ")


@pytest.mark.parametrize(
    ("name", "source"),
    [
        ("util/new.py", "def load():\n    from shampoo_queue.util import git"),
        ("util/new.py", 'logging.getLogger("shampoo_queue.worker")'),
        ("util/new.py", 'import_module("asgiref.sync")'),
        ("util/new.py", 'raise ValueError("add shampoo_queue.django to INSTALLED_APPS")'),
        ("client/__init__.py", 'import_module(f"{__name__}.operators")'),
        ("cli/root.py", 'import_and_freeze(f"shampoo_queue.cli.subcommands.{module}")'),
    ],
)
def test_statements_loggers_and_lazy_tables_pass(name: str, source: str) -> None:
    assert list(check_file(name, source)) == []
