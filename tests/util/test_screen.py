"""A program's output, as a terminal shows it."""

import pytest

from shampoo_queue.util.screen import render_output


@pytest.mark.parametrize(
    ("output", "screen"),
    [
        ("10%\r50%\r100%\ndone\r\n", "100%\ndone\n"),
        ("50%\r", "50%"),
        ("loading\rok", "okading"),
        ("loading\rok\x1b[K", "ok"),
        ("loading\x1b[2K\x1b[1Gok", "ok"),
        ("|\x08/\x08-", "-"),
        ("\x08\x08a", "a"),
        ("\x1b[31mred\x1b(B\x1b[m", "red"),
        ("\x1b]0;title\x07\x1b]8;;https://example.com\x1b\\link\x1b]8;;\x1b\\", "link"),
        ("\x1b]unfinished", "\x1b]unfinished"),
    ],
)
def test_output_is_rendered(output: str, screen: str) -> None:
    assert render_output(output) == screen
