"""Ticks around clock changes, compared with a reading of the local clock at every minute."""

from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo, available_timezones

import pytest

from shampoo_queue.operations.cron import next_tick

MINUTE = timedelta(minutes=1)
DAY = 86_400
ANY = range(60)
# The seconds, minutes, hours and ISO weekdays of each expression.
EXPRESSIONS = {
    "0 0 * * *": ([0], [0], [0], ANY),
    "15 2 * * *": ([0], [15], [2], ANY),
    "10,40 45 1,23 * * *": ([10, 40], [45], [1, 23], ANY),
    "0,30 0-3 * * 0,5": ([0], [0, 30], range(4), [5, 7]),
    "0 * * * *": ([0], [0], range(24), ANY),
    "30 0-23 * * *": ([0], [30], range(24), ANY),
    "20 */20 * * * 0,6": ([20], [0, 20, 40], range(24), [6, 7]),
    "0 */2 * * *": ([0], [0], range(0, 24, 2), ANY),
    "*/15 0,2,9 * * *": ([0], [0, 15, 30, 45], [0, 2, 9], ANY),
}


def expect_ticks(cron: str, readings: dict[int, datetime]) -> list[int]:
    seconds, minutes, hours, weekdays = EXPRESSIONS[cron]
    is_hourly = len(hours) == 24
    repeats = is_hourly or "*" in "".join(cron.split()[-5:-3])
    ticks = []
    latest = min(readings.values())
    for timestamp, reading in readings.items():
        due = [reading] if repeats else []
        while latest < reading:
            latest += MINUTE
            if not is_hourly:
                due.append(latest)
        if any(time.minute in minutes and time.hour in hours and time.isoweekday() in weekdays for time in due):
            ticks += [timestamp + second for second in seconds]
    return ticks


def check_change(zone: str, day: int) -> None:
    times = range(day - DAY, day + 2 * DAY, 60)
    readings = {time: datetime.fromtimestamp(time, ZoneInfo(zone)).replace(tzinfo=None) for time in times}
    assert readings[times[-1]] - readings[times[0]] != timedelta(seconds=times[-1] - times[0]), "no clock change"
    for cron in EXPRESSIONS:
        ticks = expect_ticks(cron, readings)
        # A schedule can be added, or fired late, at any time between two ticks.
        for after in (*ticks, *(tick - 1 for tick in ticks), *range(day, day + DAY, 1_237)):
            expected = next((tick for tick in ticks if tick > after), None)
            if expected and after > times[0]:
                assert next_tick(cron, zone, after * 1000) == expected * 1000, (cron, zone, after)


@pytest.mark.parametrize(
    ("zone", "day"),
    [
        ("Europe/Berlin", "2024-03-31"),
        ("Europe/Berlin", "2024-10-27"),
        ("Australia/Lord_Howe", "2024-04-06"),  # by half an hour
        ("Australia/Lord_Howe", "2024-10-05"),
        ("America/Santiago", "2024-04-07"),  # at midnight
        ("America/Santiago", "2024-09-08"),
        ("America/Havana", "2024-11-03"),  # repeats midnight
        ("Pacific/Chatham", "2024-09-28"),  # at 02:45
        ("Antarctica/Troll", "2024-10-27"),  # by two hours
        ("Pacific/Apia", "2011-12-30"),  # skips a day
    ],
)
def test_clock_change_loses_and_adds_no_tick(zone: str, day: str) -> None:
    check_change(zone, int(datetime.fromisoformat(f"{day}T00:00Z").timestamp()))


@pytest.mark.slow
@pytest.mark.parametrize("year", [2011, 2016, 2027])
def test_every_kind_of_clock_change_in_a_year(year: int) -> None:
    start = int(datetime(year, 1, 1, tzinfo=UTC).timestamp())
    changes = {}
    for zone in sorted(available_timezones()):
        for day in range(start, start + 366 * DAY, DAY):
            before = datetime.fromtimestamp(day, ZoneInfo(zone))
            after = datetime.fromtimestamp(day + DAY, ZoneInfo(zone))
            if before.utcoffset() != after.utcoffset():
                changes[day, before.utcoffset(), after.utcoffset()] = zone
    assert len(changes) > 40
    for (day, _, _), zone in changes.items():
        check_change(zone, day)
