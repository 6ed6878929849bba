"""The token format and its checksum."""

import hashlib
import re

from hypothesis import given
from hypothesis import strategies as st

from shampoo_queue.contract import tokens

FORMAT = re.compile(r"shp_[0-9A-Za-z]{12}_[0-9A-Za-z]{46}")
minted = st.builds(tokens.mint)
positions = st.integers(0, 62)


def test_minted_tokens_are_unique_and_parse() -> None:
    minted_tokens = {tokens.mint() for _ in range(500)}
    assert len({token[17:57] for token in minted_tokens}) == len({token[4:16] for token in minted_tokens}) == 500
    for token in minted_tokens:
        credential = tokens.read(token)
        assert credential is not None
        assert FORMAT.fullmatch(token)
        assert credential == tokens.read(token.encode())
        assert credential.token_id == token[4:16]
        assert credential.digest == hashlib.sha256(token.encode()).hexdigest()


def test_secrets_use_the_whole_alphabet() -> None:
    assert len(set("".join(tokens.mint()[17:57] for _ in range(200)))) == 62


@given(minted)
def test_credential_does_not_contain_the_secret(token: str) -> None:
    credential = tokens.read(token)
    assert token[17:] not in f"{credential!r} {credential}"
    assert str(credential) == f"\0{token[4:16]} {hashlib.sha256(token.encode()).hexdigest()}"


@given(st.binary(max_size=200) | st.text(max_size=200) | st.text(st.characters(categories=["Cs"]), max_size=70))
def test_arbitrary_input_is_rejected(credential: bytes | str) -> None:
    assert tokens.read(credential) is None


@given(minted, positions, st.characters(codec="utf-8"))
def test_changed_character_is_detected(token: str, position: int, other: str) -> None:
    assert tokens.read(token[:position] + other + token[position + 1 :]) is None or token[position] == other


@given(minted, st.integers(0, 61))
def test_swapped_characters_are_detected(token: str, position: int) -> None:
    swapped = token[:position] + token[position + 1] + token[position] + token[position + 2 :]
    assert tokens.read(swapped) is None or swapped == token


@given(minted, positions, st.binary(min_size=1, max_size=3))
def test_inserted_or_deleted_bytes_are_detected(token: str, position: int, extra: bytes) -> None:
    raw = token.encode()
    assert tokens.read(raw[:position] + raw[position + 1 :]) is None
    assert tokens.read(raw[:position] + extra + raw[position:]) is None
    assert tokens.read(raw + extra) is None
    assert tokens.read(extra + raw) is None


def test_whitespace_and_case_are_significant() -> None:
    token = tokens.mint()
    for text in (f" {token}", f"{token} ", f"{token}\n", f"{token}\0", f"Bearer {token}", token.upper(), token.lower()):
        assert tokens.read(text) is None
    assert tokens.read(token.replace("shp_", "\uff53hp_")) is None
    assert tokens.read("shp_" * 300_000) is None
