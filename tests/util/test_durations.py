"""The spellings of a duration."""

import pytest

from shampoo_queue.util.durations import format_duration, format_timer, parse_duration

SPELLINGS = {
    0: ["0", "0s"],
    0.25: [".25", "250ms", "0.25 s", "25e-2"],
    300: ["300", "300.", "5m", "5 min", "5 Minutes", " 5\u00a0mins\r\n", "300S"],
    5_400: ["1h30m", "1.5h", "1 h 30 min", "1H 30m", "1 hour 30 minutes"],
    694_861: ["1w1d1h1m1s"],
}


@pytest.mark.parametrize("seconds", SPELLINGS)
def test_spellings(seconds: float) -> None:
    assert {parse_duration(text) for text in SPELLINGS[seconds]} == {seconds}


@pytest.mark.parametrize(
    "text",
    ["", "m", "5M", "1h5M", "5 months", "1m30", "30m1h", "1m1m", "-5m", "1,5h", "5 5", "nan", "inf", "٥m", "9" * 99],
)
def test_ambiguous_or_malformed_text_is_refused(text: str) -> None:
    with pytest.raises(ValueError, match="such as 45s"):
        parse_duration(text)


@pytest.mark.parametrize("seconds", [3, 45, 60, 61, 7_200, 7_500, 90_000])
def test_what_we_print_can_be_typed(seconds: int) -> None:
    assert parse_duration(format_duration(seconds)) == parse_duration(format_timer(seconds)) == seconds
