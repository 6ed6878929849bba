"""Test the code generator and the generated reference pages."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from scripts import docs_tables, generate


def test_check_reports_a_stale_file_without_rewriting_it(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path = tmp_path / "users.acl"
    path.write_text("stale")
    monkeypatch.setattr(generate, "ROOT", tmp_path)
    monkeypatch.setattr(generate, "render_files", lambda: {path: "current"})

    assert (generate.main(["--check"]), path.read_text()) == (1, "stale")
    assert (generate.main([]), path.read_text()) == (0, "current")
    assert generate.main(["--check"]) == 0


def test_a_table_is_replaced_and_the_text_around_it_is_kept() -> None:
    page = docs_tables.fill_tables("Before\n<!-- generated: limits -->\nOutdated\n<!-- end -->\nAfter")

    assert page.startswith("Before\n<!-- generated: limits -->\n\n| Limit |")
    assert page.endswith("|\n\n<!-- end -->\nAfter")
    assert "Outdated" not in page
    assert docs_tables.fill_tables(page) == page


def test_a_table_without_an_end_is_rejected() -> None:
    with pytest.raises(ValueError, match="after the table limits"):
        docs_tables.fill_tables("<!-- generated: limits -->\nProse\n<!-- generated: events -->\n<!-- end -->")


@pytest.mark.slow
def test_site_contains_the_generated_reference(tmp_path: Path) -> None:
    command = [sys.executable, "-m", "mkdocs", "build", "--strict", "--site-dir", str(tmp_path)]
    subprocess.run(command, cwd=generate.ROOT, check=True)
    for page, text in [
        ("python-api", "Shampoo.connect"),
        ("python-api", "Registry.add_principal"),
        ("python-api", "Client.job_claim"),
        ("python-api", "Ops.retry"),
        ("python-api", "Worker.handles"),
        ("python-api", "errors.JobFailed"),
        ("python-api", "contract.JobClaimResult"),
        ("python-api", "list[LaneNote]"),  # the type of a field that no docstring lists
        ("cli", "shampoo job retry"),
        ("cli", "--lease-seconds"),
        ("tools", "assignee_client_id"),
        ("errors", "outside client scope"),
        ("metrics", "shampoo_redis_memory_used_bytes"),
    ]:
        assert text in (tmp_path / "reference" / f"{page}.html").read_text("utf-8")
