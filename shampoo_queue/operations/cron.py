"""Compute the ticks of a cron expression, also across a change of the clocks."""

from bisect import bisect_left
from datetime import datetime, timedelta
from functools import partial
from zoneinfo import ZoneInfo

from cronsim import CronSim, CronSimError

from shampoo_queue.contract import safe_name
from shampoo_queue.contract.errors import InvalidArgument


def next_tick(cron: str, timezone: str, after_ms: int) -> int:
    """Return the first tick after a time, in Unix milliseconds. Raises `InvalidArgument` if there is none."""
    try:
        zone = ZoneInfo(timezone)
    except KeyError, ValueError, OSError, TypeError, ImportError:
        # ImportError is possible because `ZoneInfo` imports the folders in the name as subpackages of `tzdata`.
        raise InvalidArgument(f"unknown time zone {safe_name(timezone)}: use a name such as Europe/Berlin") from None
    try:
        return _find_tick(cron, zone, after_ms // 1000) * 1000
    except (CronSimError, ValueError, StopIteration) as error:
        problem = str(error).lower() or "it never matches"
        raise InvalidArgument(f"invalid cron expression {cron!r} ({problem}): write it like '0 9 * * 1-5'") from None


def _find_tick(cron: str, zone: ZoneInfo, after: int) -> int:
    """Return the first tick after a time, in Unix seconds.

    cronsim loses ticks at some daylight saving changes. So we let it list only naive local minutes, and apply
    the time zone ourselves.
    """
    local = datetime.fromtimestamp(after - 60, zone)
    # If the clock is about to be set back, start the search that much earlier, because those local times will repeat.
    start = local.replace(tzinfo=None) - timedelta(seconds=local.replace(fold=1).timestamp() - local.timestamp())
    expression = CronSim(cron, start)
    fields = cron.split()[-5:]
    is_hourly = len(expression.hours) == 24
    is_interval = is_hourly or fields[0].startswith("*") or fields[1].startswith("*")
    minutes = CronSim(" ".join(fields), start)
    repeated: list[int] = []
    while True:
        minute = next(minutes).replace(tzinfo=zone)
        first = int(minute.timestamp())
        second = int(minute.replace(fold=1).timestamp())
        if first > second:  # the clock skips this minute
            if is_hourly:
                continue
            first = _find_clock_change(zone, second, first)
        elif first < second and is_interval:
            repeated += [second + offset for offset in expression.seconds if second + offset > after]
        ticks = [first + offset for offset in expression.seconds if first + offset > after]
        if ticks:
            return min(ticks + repeated)


def _find_clock_change(zone: ZoneInfo, before: int, after: int) -> int:
    """Return when the clock was set forward between two Unix times."""
    offset = datetime.fromtimestamp(before, zone).utcoffset()
    times = range(before, after + 1)
    return times[bisect_left(times, True, key=lambda time: datetime.fromtimestamp(time, zone).utcoffset() != offset)]


def find_newest_tick(cron: str, timezone: str, due_ms: int, now_ms: int) -> int:
    """Return the last tick up to now, in Unix milliseconds, without visiting each one since the tick `due_ms`."""
    tick_after = partial(next_tick, cron, timezone)
    # The answer is always between `newest` and `end`. Look for a tick shortly before `end`. A step of one interval is
    # enough if the ticks are evenly spaced. Whenever a step finds no tick, double it, but stop halfway to `newest`.
    newest = due_ms
    end = now_ms
    step = tick_after(newest) - newest
    while tick_after(newest) <= now_ms:
        start = max(end - step, (newest + end) // 2)
        tick = tick_after(start)
        if tick <= now_ms:
            newest = tick
        else:
            end = start
            step *= 2
    return newest
