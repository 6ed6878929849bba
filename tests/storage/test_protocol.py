"""Chunk limits."""

import pytest

from shampoo_queue.storage.protocol import split_chunks


@pytest.mark.parametrize("chunks", [[], [[1, 1, 1], [1]], [[2**19, 2**19], [1]], [[1], [2**21], [1]]])
def test_chunks_are_bounded_by_count_and_size(chunks: list[list[int]]) -> None:
    sizes = [size for chunk in chunks for size in chunk]
    assert list(split_chunks(sizes, int, 3)) == chunks
