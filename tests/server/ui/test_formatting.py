"""Chart geometry and template filters."""

import unicodedata
from typing import Any

import pytest

from shampoo_queue.server.ui import charts, filters, untrusted


def minute(**overrides: Any) -> dict[str, Any]:
    defaults = {
        "created": 0.0,
        "claimed": 0.0,
        "completed": 0.0,
        "failed": 0.0,
        "cancelled": 0.0,
        "retried": 0.0,
        "runs": 1,
        "wait_ms": None,
        "run_ms": None,
    }
    return {"at": "2026-11-30T18:00:00.000Z", **defaults, **overrides}


def test_bars_are_stacked_on_the_baseline() -> None:
    chart = charts.ThroughputChart([minute(completed=3.0, retried=2.0, failed=1.0), minute(), minute(created=13.0)])
    assert chart.bars["completed"].startswith("M1 120.0H199v-24.0H1z")
    assert chart.bars["retried"].startswith("M1 96.0H199v-16.0H1z")
    assert chart.bars["failed"].startswith("M1 80.0H199v-8.0H1z")
    assert chart.axis_max == 15
    assert chart.created.count(",") == 3
    assert chart.totals == {"created": 13.0, "claimed": 0, "completed": 3.0, "retried": 2.0, "failed": 1.0}


def test_minutes_without_data_are_gaps() -> None:
    minutes = [minute(run_ms=50.0), minute(run_ms=100.0), minute(), minute(run_ms=10.0)]
    chart = charts.DurationChart(minutes, "run_ms")
    assert [line.count(",") for line in chart.lines] == [2, 2], "a lone minute is a dash"
    assert (chart.axis_max_ms, chart.last_ms) == (100.0, 10.0)
    empty = charts.DurationChart([minute()], "run_ms")
    assert (empty.lines, empty.mean_ms, empty.last_ms) == ([], None, None)


def test_no_minutes_plot_nothing() -> None:
    assert charts.ThroughputChart([]).bars["completed"] == ""
    assert charts.DurationChart([], "wait_ms").lines == []
    assert charts.tabulate([]) == {}


@pytest.mark.parametrize(
    "value, top", [(0.2, 1), (7, 7), (10, 10), (11, 12), (101, 120), (4_100, 5_000), (90_001, 120_000)]
)
def test_axis_maximum_is_a_round_number(value: float, top: int) -> None:
    assert charts.DurationChart([minute(wait_ms=float(value), claimed=1)], "wait_ms").axis_max_ms == max(1, top)


@pytest.mark.parametrize(
    "seconds, text", [(0, "0 s"), (59.4, "59 s"), (60, "1 min 0 s"), (3_599.6, "1 h 0 min"), (90_000, "1 d 1 h")]
)
def test_durations_use_two_units(seconds: float, text: str) -> None:
    assert filters.FILTERS["duration"](seconds) == text


def test_hour_without_jobs_is_empty() -> None:
    assert charts.ThroughputChart([minute(), minute()]).empty
    assert not charts.ThroughputChart([minute(failed=1.0)]).empty
    assert charts.DurationChart([minute()], "run_ms").empty


def test_mean_is_weighted_by_job_count() -> None:
    busy, idle = minute(wait_ms=10.0, claimed=99.0), minute(wait_ms=1_010.0, claimed=1.0)
    assert charts.DurationChart([busy, idle], "wait_ms").mean_ms == pytest.approx(20.0)


# Controls, format characters, fillers, variation selectors, tags, unusual spaces and unassigned code points.
INVISIBLE = [
    *(c for c in map(chr, range(0x110000)) if unicodedata.category(c) in ("Cc", "Cf", "Zl", "Zp") and c not in "\t\n"),
    *"\u00a0\u2003\u3000\u3164\u115f\u1160\uffa0\u2800\u034f\u17b4\u180b\ufe00\ufe0f\U000e0100\U000e01ef\U000e0041",
    *"\U000e0000\ufdd0\uffff\ue000\U000f0000",
]  # fmt: skip


def test_invisible_characters_are_revealed() -> None:
    for c in INVISIBLE:
        for render in (untrusted.format_untrusted, untrusted.format_diff, untrusted.format_untrusted_block):
            is_space = c == "\u00a0" and render is untrusted.format_untrusted_block
            assert is_space or f"a‹U+{ord(c):04X}›b" in render(f"a{c}b")


@pytest.mark.parametrize("space", ["\u00a0", "\u202f", "\u2009"])
def test_space_of_a_locale_is_kept_only_alone_between_visible_characters(space: str) -> None:
    amount = f"4{space}900,00{space}€"
    assert untrusted.format_untrusted_block(amount) == amount and amount in untrusted.format_sentence(amount)
    for template in ("_a", "a_", "a__b", "a _b", "a_ b", "a\n_b", "a_\nb", "a_\tb", "a\u200b_b", "a_\u3164b"):
        assert space not in untrusted.format_untrusted_block(template.replace("_", space))
    assert space not in untrusted.format_untrusted(f"a{space}name")
    assert untrusted.format_untrusted_block("4900\b\b") == "4900‹U+0008›‹U+0008›"


@pytest.mark.parametrize("plain", ["naïve", "Zoë 🦊 日本語 한국어", "हिन्दी", "e\u0301\u0302\u0303", "ไม่มี", "a  b"])
def test_visible_text_is_unchanged(plain: str) -> None:
    assert untrusted.format_untrusted(plain) == f'<bdi class="untrusted">{plain}</bdi>'


def test_combining_marks_are_limited() -> None:
    assert (
        untrusted.format_untrusted_block("e" + "\u0301" * 5 + "f\u0301")
        == "e" + "\u0301" * 3 + "‹U+0301›" * 2 + "f\u0301"
    )
    assert untrusted.format_untrusted_block("日" + "\u0301" * 4) == "日" + "\u0301" * 3 + "‹U+0301›"
    assert untrusted.format_untrusted("\u0301x") == '<bdi class="untrusted">‹U+0301›x</bdi>'


def test_leading_and_trailing_spaces_are_revealed() -> None:
    assert untrusted.format_untrusted(" ") == '<bdi class="untrusted">‹U+0020›</bdi>'
    assert untrusted.format_untrusted(" a ") == '<bdi class="untrusted">‹U+0020›a‹U+0020›</bdi>'
    assert untrusted.format_untrusted("a b c", 2) == '<bdi class="untrusted">a …</bdi>'


def test_backticks_become_code() -> None:
    assert untrusted.format_inline_code("``a`` and ``<b>``") == "<code>a</code> and <code>&lt;b&gt;</code>"


def test_untrusted_text_is_escaped_and_truncated() -> None:
    assert untrusted.format_untrusted("<b>\u202e\x00\n\t") == '<bdi class="untrusted">&lt;b&gt;‹U+202E›‹U+0000›  </bdi>'
    assert untrusted.format_untrusted("é" * 9, 4) == '<bdi class="untrusted">éééé…</bdi>'
    assert untrusted.format_untrusted("", placeholder="none") == '<span class="placeholder">none</span>'
    assert untrusted.format_untrusted_block("a\r\nb\u2066<") == "a\nb‹U+2066›&lt;"


def test_log_keeps_emoji_and_spaces_and_reveals_what_could_disguise_text() -> None:
    ordinary = "\u26a0\ufe0f \U0001f468\u200d\U0001f4bb 1\ufe0f\u20e3 5\u00a0MB \u0645\u06cc\u200c\u0631\u0648\u0645"
    assert untrusted.format_output(f"10%\r100%\n{ordinary}") == f"100%\n{ordinary}"
    disguise = "a\u200db\ufe0f\u202e\u26a0\ufe0f\ufe0f"
    assert untrusted.format_output(disguise) == "a‹U+200D›b‹U+FE0F›‹U+202E›\u26a0\ufe0f‹U+FE0F›"
    assert untrusted.format_untrusted_block("\u26a0\ufe0f\u00a0\r") == "\u26a0\ufe0f‹U+00A0›‹U+000D›"
