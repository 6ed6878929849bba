"""Decoding replies, including corrupt ones."""

from typing import Any

import pytest

from shampoo_queue.storage import codec


def test_timestamp_keeps_milliseconds() -> None:
    assert codec.decode_timestamp("1800000000007") == "2027-01-15T08:00:00.007Z"


@pytest.mark.parametrize("stored", ["", "-1", "1.5", "²", "9" * 19])
def test_corrupt_numbers_decode_to_defaults(stored: str) -> None:
    assert (codec.decode_int(stored), codec.decode_timestamp(stored)) == (0, "")


@pytest.mark.parametrize("reply", [[b"a", b"\xff"], {b"a": b"\xff"}], ids=["resp2", "resp3"])
def test_hash_with_invalid_utf8(reply: Any) -> None:
    assert codec.decode_hash(reply) == {"a": "\ufffd"}


def test_info_skips_headings() -> None:
    assert codec.decode_info(b"# Server\r\nhost:::1\r\n\r\n") == {"host": "::1"}
