import pytest

from tests.support.sample_profile import sample, sample_cache

__all__ = ["sample", "sample_cache"]


@pytest.fixture
def small_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make a short history span many pages and overflow the replay cache."""
    monkeypatch.setattr("shampoo_queue.admin.checks.check_history.EVENTS_PER_PAGE", 7)
    monkeypatch.setattr("shampoo_queue.admin.checks.check_records.ENTITIES_PER_PAGE", 7)
    monkeypatch.setattr("shampoo_queue.admin.checks.check_history.CACHED_PER_FAMILY", 1)
