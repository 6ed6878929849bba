"""The logger for code that a worker's own threads run."""

import logging
import traceback
from contextlib import suppress
from typing import Any


class SafeLogger(logging.LoggerAdapter[logging.Logger]):
    """Never raises, so that a broken log cannot end a thread that claims jobs or renews their leases.

    A plain logger raises if a filter does, or if a job has left `sys.stderr` closed.
    """

    def __init__(self, name: str) -> None:
        super().__init__(logging.getLogger(name))

    def log(self, level: int, msg: object, *args: object, **kwargs: Any) -> None:
        try:
            self.logger.log(level, msg, *args, stacklevel=2, **kwargs)
        except Exception:
            with suppress(Exception):
                # Print the logging failure without its chained exceptions. The chain can include the error that was
                # being logged, whose message may contain a secret.
                traceback.print_exc(chain=False)
