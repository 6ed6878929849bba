"""Fixtures shared with other test packages."""

from tests.support.sample_profile import sample, sample_cache
from tests.system.parity.conftest import open_interface, server

__all__ = ["open_interface", "sample", "sample_cache", "server"]
