"""The request body parser."""

import json
from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from shampoo_queue.contract import errors
from shampoo_queue.contract.strict_json import parse_object

VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | st.text(),
    lambda inner: st.lists(inner) | st.dictionaries(st.text(), inner),
    max_leaves=8,
)
INVALID = {
    "empty": [b""],
    "not a JSON object": [b"null", b"[]", b'"x"', b"5"],
    "not a JSON document": [
        b" ",
        b'{"a":',
        b"{'a':1}",
        b'{"a":1,}',
        b"{}{}",
        b"{}\0",
        b"{\0}\0",
        b'{"a":"\n"}',
        b'{"a":03}',
    ],
    "duplicate key": [b'{"k":1,"k":2}', b'{"k":1,"\\u006b":2}', b'{"x":{"a":1,"a":1}}'],
    "NaN and Infinity": [b'{"a":NaN}', b'{"a":Infinity}', b'{"a":-Infinity}'],
    "not UTF-8": ["{}".encode("utf-16"), b'{"a":"\xff"}', b'{"a":"\xed\xa0\x80"}', b'{"a":"\xc0\xaf"}'],
    "digits": [b'{"a":' + b"1" * 4_301 + b"}", b'{"a":-' + b"1" * 5_000 + b"}"],
    "nested too deeply": [b'{"x":' * 64 + b"{}" + b"}" * 64, b'{"x":' + b"[" * 30_000 + b"]" * 30_000 + b"}"],
    "outside of its strings": [b'{"a":[' + b"[]," * 30_000 + b"1]}", b'{"a":' + b'""' * 40_000],
}


@pytest.mark.parametrize("message", INVALID)
def test_invalid_body_is_rejected_with_a_reason(message: str) -> None:
    for body in INVALID[message]:
        with pytest.raises(errors.BadRequest, match=message):
            parse_object(body)


def test_byte_order_mark_is_ignored_only_at_the_start() -> None:
    assert parse_object('\ufeff{"payload": "\ufeffa"}'.encode()) == {"payload": "\ufeffa"}


@pytest.mark.costly
@given(VALUES, st.booleans())
def test_valid_objects_round_trip(value: object, ensure_ascii: bool) -> None:
    assert parse_object(json.dumps({"x": value}, ensure_ascii=ensure_ascii).encode()) == {"x": value}


@given(st.binary(max_size=60))
def test_arbitrary_bytes_raise_only_bad_request(noise: bytes) -> None:
    for body in (noise, b'{"a":' + noise + b"}"):
        with suppress(errors.BadRequest):
            parse_object(body)


def test_lone_surrogates_and_64_levels_are_accepted() -> None:
    assert parse_object(b'{"a":"\\ud800"}') == {"a": "\ud800"}
    assert parse_object(b'{"x":' * 63 + b"{}" + b"}" * 63)
