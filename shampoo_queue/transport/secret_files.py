"""Settings that are kept in a file, so that they can be rotated while a process runs."""

from __future__ import annotations

import os

from shampoo_queue.contract.errors import ConfigurationError


class FileSecret(str):
    """The first line of a file. It is passed around like any URL or token, and remembers where it came from."""

    __slots__ = ("path", "variable")
    path: str
    variable: str  # the setting that names the file, for messages


_last_read: dict[str, FileSecret] = {}  # by path


def read_secret(path: str, variable: str) -> FileSecret:
    """Return the first line of a file. While a rotation leaves it missing or empty, return what it last held.

    Raises:
        ConfigurationError: This process has never been able to read it. The message names ``variable``.
    """
    # Keep an absolute path, so that the file can be read again after the process changes its working directory.
    path = os.path.abspath(path)
    problem = "its first line is empty"
    try:
        with open(path, encoding="utf-8-sig") as file:
            secret = FileSecret(file.readline().strip())
        if secret:
            secret.path = path
            secret.variable = variable
            _last_read[path] = secret
    except OSError as error:
        problem = str(error.strerror)
    except UnicodeDecodeError:
        problem = "not a UTF-8 text file"
    if path not in _last_read:
        raise ConfigurationError(f"cannot read {variable}: {problem}")
    return _last_read[path]


def reread(value: str) -> str:
    """Return what a setting's file holds now, or ``value`` if it did not come from a file."""
    if isinstance(value, FileSecret):
        return read_secret(value.path, value.variable)
    return value
