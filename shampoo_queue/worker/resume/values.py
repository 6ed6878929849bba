"""One run's view of its job's values, steps and messages, behind `Job.save`, `load`, `step` and `receive`."""

import asyncio
import json
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from shampoo_queue.contract import safe_name
from shampoo_queue.contract.errors import InvalidArgument
from shampoo_queue.contract.option_types import Duration, to_seconds
from shampoo_queue.operations.calls.arguments import encode_delay
from shampoo_queue.operations.jobs.values import check_value_name, encode_plain
from shampoo_queue.worker.lease_handle import LeaseHandle


class RunValues:
    """Reads all values at their first use, so that a run skips any number of finished steps with one call.

    That copy stays right, because only the job's current claim can write, and a message never changes.
    """

    def __init__(self, channel: LeaseHandle) -> None:
        self._channel = channel
        self._texts: dict[str, str] = {}
        self._lock = threading.Lock()
        self._is_loaded = False
        self._step_names: set[str] = set()

    def _find(self, sort: str, name: str) -> str | None:
        with self._lock:
            if not self._is_loaded:
                self._texts = self._channel.load_values() | self._texts
                self._is_loaded = True
            return self._texts.get(f"{sort}:{name}")

    def _store(self, sort: str, name: str, text: str) -> None:
        self._channel.store_value(name, text, sort == "step")
        with self._lock:
            self._texts[f"{sort}:{name}"] = text
        self._channel.check_run(is_safe_point=True)

    def save(self, name: str, value: Any) -> None:
        """Store plain JSON."""
        self._store("value", check_value_name(name), encode_plain(value))

    async def asave(self, name: str, value: Any) -> None:
        """Like `save`. Encodes the value on the event loop, so that no other task changes it meanwhile."""
        await asyncio.to_thread(self._store, "value", check_value_name(name), encode_plain(value))

    def load(self, name: str, default: Any) -> Any:
        """Return a new copy of a saved value."""
        text = self._find("value", check_value_name(name))
        return default if text is None else json.loads(text)

    @contextmanager
    def using_step_name(self, name: str) -> Iterator[None]:
        """Reserve a step's name for this run. If the block raises, free the name, so that the step may be repeated."""
        check_value_name(name)
        with self._lock:
            if name in self._step_names:
                advice = 'give each step its own name, such as f"row {number}"'
                raise InvalidArgument(f"this run already has a step {safe_name(name)}: {advice}")
            self._step_names.add(name)
        try:
            yield
        except BaseException:
            self._step_names.discard(name)
            raise

    def begin_step(self, name: str) -> str | None:
        """Return a finished step's result as JSON, or None if its function must run."""
        text = self._find("step", name)
        self._channel.check_run(is_safe_point=text is not None)
        return text

    def end_step(self, name: str, text: str) -> None:
        """Store a step's result."""
        self._store("step", name, text)

    def receive(self, name: str, timeout: Duration | None) -> Any:
        """Return a message, or raise `TimeoutError` or `Suspended`."""
        seconds = None if timeout is None else encode_delay("timeout", to_seconds(timeout)) / 1000
        text = self._channel.receive_message(check_value_name(name), seconds)
        if text is None:
            raise TimeoutError(f"the message {safe_name(name)} did not arrive in time")
        return json.loads(text)
