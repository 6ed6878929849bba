"""Hints for names that people know from Celery, RQ and Dramatiq. We reject those names, and say what to use instead."""

from collections.abc import Callable, Iterable, Mapping
from typing import Any

_ATTEMPTS = "use max_attempts, which counts the first run too: 3 retries are max_attempts=4"
_TIME_LIMIT = "use time_limit, in seconds, where the job is declared"
OPTION_HINTS = {
    "max_retries": _ATTEMPTS,
    "retries": _ATTEMPTS,
    "retry": _ATTEMPTS,
    "timeout": _TIME_LIMIT,
    "job_timeout": _TIME_LIMIT,
    "soft_time_limit": _TIME_LIMIT,
    "queue": "each kind of job is its own queue: give it workers with `shampoo work --kind KIND`, or set a priority",
    "rate_limit": "limit the kind across all workers with `shampoo kind limit KIND --rate 100/m`",
    "countdown": "use delay_seconds",
    "eta": "use run_at",
    "expires": "use ttl_seconds",
    "autoretry_for": "every error is retried; to narrow that, use retry_on",
    "name": "use kind",
    "schedule": "use cron, such as cron='0 9 * * 1-5'",
    "bind": "call current_job() in the function",
}


def advise_on_option(name: str, known: Iterable[str]) -> str:
    """Return what to write in place of an unknown option."""
    return OPTION_HINTS.get(name) or f"choose from {', '.join(sorted(known))}"


def explain_missing(hints: Mapping[str, str]) -> Callable[[object, str], Any]:
    """Return a `__getattr__` that adds a hint to the `AttributeError` for these names."""

    def __getattr__(self: object, name: str) -> Any:
        if name in hints:
            raise AttributeError(f"{type(self).__name__} has no attribute {name!r}: {hints[name]}")
        # Repeat the normal lookup to raise its original error, which may come from inside a property.
        return object.__getattribute__(self, name)

    return __getattr__
