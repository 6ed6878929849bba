"""The stable Python API changes only on purpose."""

import re

from scripts import api_snapshot, generate
from shampoo_queue import client, contract


def test_signatures_match_the_snapshot() -> None:
    expected = generate.API_SNAPSHOT.read_text("utf-8").splitlines()
    assert api_snapshot.render().splitlines() == expected, "if the change is deliberate, run `make generate`"


def test_reference_lists_the_stable_modules() -> None:
    page = (generate.ROOT / "docs" / "reference" / "python-api.md").read_text("utf-8")
    assert sorted(re.findall(r"^\| `(shampoo_queue[\w.]*)` \|", page, re.MULTILINE)) == sorted(
        api_snapshot.STABLE_MODULES
    )


def test_reference_includes_every_exported_record() -> None:
    pages = "".join(path.read_text("utf-8") for path in generate.ROOT.glob("docs/reference/python/*.md"))
    exported = api_snapshot._exported_names(client) + api_snapshot._exported_names(contract)
    documented = re.findall(r"^::: .*\.(\w+)$", pages, re.MULTILINE)
    assert {name.removeprefix("Async") for name in exported} <= set(documented)
