"""Logging for the long-running commands: `work`, `pump` and `serve`."""

import json
import logging
import re
import sys
from collections.abc import Sequence
from contextlib import suppress
from datetime import UTC, datetime
from functools import lru_cache
from types import TracebackType
from typing import TextIO

import click

from shampoo_queue.cli import streams, values
from shampoo_queue.cli.hosting.library_logs import LibraryFilter
from shampoo_queue.util import systemd
from shampoo_queue.util.shortening import MAX_TEXT_LENGTH, format_traceback, keep_ends, summarize_error

_STANDARD_FIELDS = {*vars(logging.makeLogRecord({})), "message", "asctime"}


def log_options(default_level: str = "info") -> list[click.Parameter]:
    """Build the options for `log_to_stderr`."""
    levels = values.choice(("debug", "info", "warning", "error"))
    formats = values.choice(("text", "json"))
    return [
        click.Option(
            ["--log-level"],
            type=levels,
            help="Minimum level to log; info logs requests, and up to 100 completed jobs a second. "
            "If your application configures logging, this sets only the level of the shampoo_queue logger. "
            f"Default: {default_level}.",
        ),
        click.Option(
            ["--log-format"], type=formats, default="text", show_default=True, help="Format of the log on stderr."
        ),
    ]


class LogHandler(logging.Handler):
    """Writes a record to stderr: as a JSON object, or as a line and an indented traceback."""

    def __init__(self, as_json: bool) -> None:
        super().__init__()
        self._as_json = as_json
        self._is_journal = systemd.is_journal()
        # None means the current `sys.stderr` at each write. `keep_log_stream` sets a fixed stream.
        self.stream: TextIO | None = None

    def emit(self, record: logging.LogRecord) -> None:
        try:
            traceback = ""
            if record.exc_info and record.exc_info[1] is not None:
                traceback = record.exc_text or _format_exception(*record.exc_info[1:])
            priority = systemd.format_priority(record.levelno) if self._is_journal else ""
            if self._as_json:
                streams.write_stderr(priority + _format_json(record, traceback), self.stream)
            else:
                self._write_text(record, traceback, priority)
        except Exception:
            self.handleError(record)

    def _write_text(self, record: logging.LogRecord, traceback: str, priority: str) -> None:
        text = f"{_format_second(int(record.created))} {record.levelname} {record.getMessage()}\n{traceback}"
        first, *rest = streams.redact(text).split("\n")
        streams.log_redacted(priority + first, *[f"{priority}  {line}" for line in rest if line], stream=self.stream)

    def replace_console_handlers(self) -> None:
        """Take over the application's logging to stdout and stderr. Its other handlers stay."""
        for logger in _list_loggers():
            consoles = [old for old in logger.handlers if getattr(old, "stream", None) in (sys.stdout, sys.stderr)]
            for console in consoles:
                logger.removeHandler(console)
            if logger is logging.root or (consoles and not logger.propagate):
                logger.addHandler(self)


class _PriorityFormatter(logging.Formatter):
    """Starts each line from another formatter with the journal's priority, unless it has one."""

    def __init__(self, inner: logging.Formatter) -> None:
        super().__init__()
        self._inner = inner

    def format(self, record: logging.LogRecord) -> str:
        return re.sub(r"(?m)^(?!<[0-7]>)", systemd.format_priority(record.levelno), self._inner.format(record))


def add_priorities() -> None:
    """Under systemd, give priorities to the lines of the application's own handlers, such as that of `basicConfig`."""
    for handler in (handler for logger in _list_loggers() for handler in logger.handlers):
        if isinstance(handler, logging.StreamHandler) and not isinstance(handler.formatter, _PriorityFormatter):
            with suppress(AttributeError, OSError, ValueError):  # its stream has no file descriptor
                if systemd.is_journal(handler.stream.fileno()):
                    handler.setFormatter(_PriorityFormatter(handler.formatter or logging.Formatter()))


def _list_loggers() -> list[logging.Logger]:
    loggers = (logging.root, *logging.root.manager.loggerDict.values())
    return [logger for logger in loggers if isinstance(logger, logging.Logger)]


def _format_exception(error: BaseException, frames: TracebackType | None) -> str:
    """Return a traceback of bounded size. It is masked before its last cut, which could split a credential."""
    text = format_traceback(summarize_error(error, frames))
    return keep_ends(streams.redact(text), MAX_TEXT_LENGTH // 2) if len(text) > MAX_TEXT_LENGTH else text


@lru_cache(maxsize=1)  # a busy worker logs thousands of lines with the same time
def _format_second(timestamp: int) -> str:
    return datetime.fromtimestamp(timestamp, UTC).astimezone().isoformat()


def _format_json(record: logging.LogRecord, traceback: str) -> str:
    entry = {
        "time": datetime.fromtimestamp(record.created, UTC).isoformat(),
        "level": record.levelname,
        "logger": record.name,
        "pid": record.process,
        "message": record.getMessage(),
        "traceback": traceback or None,
    }
    entry |= {name: value for name, value in vars(record).items() if name not in _STANDARD_FIELDS}
    return json.dumps({name: _redact(value) for name, value in entry.items()}) + "\n"


def log_by_default(level: str, log_format: str, own_modules: Sequence[str]) -> None:
    """Show the application's own messages from ``level`` up, unless it has configured the root logger.

    ``own_modules`` are modules of the application, by which it is told from its libraries.
    """
    if all(isinstance(handler, LogHandler) for handler in logging.root.handlers):
        handler = logging.lastResort
        if not isinstance(handler, LogHandler):
            handler = LogHandler(log_format == "json")
        if not logging.root.handlers:
            handler.addFilter(_has_no_other_handler)
            logging.root.addHandler(handler)
        if logging.root.level == logging.WARNING:
            logging.root.setLevel(level)
            for default in logging.root.handlers:
                default.addFilter(LibraryFilter(own_modules, logging.root.level))


def keep_log_stream() -> None:
    """Pin the log to the current `sys.stderr`, so that a job's `redirect_stderr` cannot capture other jobs' logs."""
    for handler in (logging.lastResort, *logging.root.handlers):
        if isinstance(handler, LogHandler):
            handler.stream = sys.stderr


def _has_no_other_handler(record: logging.LogRecord) -> bool:
    logger = logging.getLogger(record.name)
    while logger.parent and all(isinstance(handler, logging.NullHandler) for handler in logger.handlers):
        logger = logger.parent
    return logger is logging.root


def _redact(value: object) -> object:
    if isinstance(value, int | float | None):
        return value
    return streams.redact(str(value))


def log_to_stderr(level: str | None, log_format: str) -> LogHandler:
    """Log to stderr, through the handler of last resort.

    That handler gets only the records that reach no other, so none appears twice, whenever and however the application
    configures logging.
    """
    handler = LogHandler(log_format == "json")
    logging.lastResort = handler
    logger = logging.getLogger("shampoo_queue")
    logger.handlers = []
    logger.setLevel(level.upper() if level else logging.NOTSET)
    return handler
