"""Batch limits."""

from __future__ import annotations

import pytest

from shampoo_queue.storage.steps import split_batches


@pytest.mark.parametrize("batches", [[], [[1, 1, 1], [1]], [[2**19, 2**19], [1]], [[1], [2**21], [1]]])
def test_batches_are_bounded_by_count_and_size(batches: list[list[int]]) -> None:
    sizes = [size for batch in batches for size in batch]
    assert list(split_batches(sizes, int, 3)) == batches
