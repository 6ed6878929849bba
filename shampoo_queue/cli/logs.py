"""Logging for the long-running commands: `work`, `pump` and `serve`."""

from __future__ import annotations

import json
import logging
import sys
from collections.abc import Callable
from datetime import UTC, datetime

import click

from shampoo_queue.cli import streams
from shampoo_queue.server.logs import redact_tokens

_STANDARD_FIELDS = {*vars(logging.makeLogRecord({})), "message", "asctime"}


def log_options() -> list[click.Parameter]:
    """Build the options for `log_to_stderr`."""
    levels, formats = click.Choice(("debug", "info", "warning", "error")), click.Choice(("text", "json"))
    return [
        click.Option(["--log-level"], type=levels, help="Minimum level to log; info logs every job or request."),
        click.Option(["--log-format"], type=formats, default="text", help="Format of the log on stderr."),
    ]


class LogHandler(logging.Handler):
    """Writes a record as a JSON object, or passes a line and an indented traceback to ``write``."""

    def __init__(self, as_json: bool) -> None:
        super().__init__()
        self.write: Callable[..., None] = streams.log
        self._as_json = as_json

    def emit(self, record: logging.LogRecord) -> None:
        try:
            created, message = datetime.fromtimestamp(record.created, UTC), record.getMessage()
            traceback = logging.Formatter().formatException(record.exc_info) if record.exc_info else ""
            if self._as_json:
                fields = {"time": created.isoformat(), "level": record.levelname, "logger": record.name}
                extras = {name: value for name, value in vars(record).items() if name not in _STANDARD_FIELDS}
                entry = {**fields, "pid": record.process, "message": message, "traceback": traceback or None, **extras}
                streams.write_stderr(json.dumps({name: _redact(value) for name, value in entry.items()}) + "\n")
            else:
                first, *rest = f"{message}\n{traceback}".split("\n")
                lines = [f"{created.astimezone():%Y-%m-%dT%H:%M:%S} {record.levelname} {first}"]
                lines += [f"  {line}" for line in rest if line]
                self.write(*map(_redact, lines))
        except Exception:
            self.handleError(record)

    def replace_console_handlers(self) -> None:
        """Take over the application's logging to stdout and stderr. Its other handlers stay."""
        for logger in (logging.root, *logging.root.manager.loggerDict.values()):
            if isinstance(logger, logging.Logger):
                consoles = [old for old in logger.handlers if getattr(old, "stream", None) in (sys.stdout, sys.stderr)]
                for console in consoles:
                    logger.removeHandler(console)
                if logger is logging.root or (consoles and not logger.propagate):
                    logger.addHandler(self)


def log_by_default(level: str, log_format: str) -> None:
    """Show the application's own messages from ``level`` up, unless it has configured the root logger."""
    if all(isinstance(handler, LogHandler) for handler in logging.root.handlers):
        handler = logging.lastResort if isinstance(logging.lastResort, LogHandler) else LogHandler(log_format == "json")
        if not logging.root.handlers:
            handler.addFilter(_has_no_other_handler)
            logging.root.addHandler(handler)
        if logging.root.level == logging.WARNING:
            logging.root.setLevel(level)


def _has_no_other_handler(record: logging.LogRecord) -> bool:
    logger = logging.getLogger(record.name)
    while logger.parent and all(isinstance(handler, logging.NullHandler) for handler in logger.handlers):
        logger = logger.parent
    return logger is logging.root


def _redact(value: object) -> object:
    return value if isinstance(value, int | float | None) else redact_tokens(streams.redact_urls(str(value)))


def log_to_stderr(level: str | None, log_format: str) -> LogHandler:
    """Log to stderr, through the handler of last resort.

    That handler gets only the records that reach no other, so none appears twice, whenever and however the application
    configures logging.
    """
    logger, handler = logging.getLogger("shampoo_queue"), LogHandler(log_format == "json")
    logger.handlers, logging.lastResort = [], handler
    logger.setLevel(level.upper() if level else logging.NOTSET)
    return handler
