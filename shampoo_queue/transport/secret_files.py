"""Settings that are kept in a file, so that they can be rotated while a process runs."""

import os

from shampoo_queue.contract.errors import ConfigurationError
from shampoo_queue.util.reading import Unreadable, decode_document, open_file, read_bytes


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
    if path in _last_read and not os.path.isfile(path):  # a pipe is read only once, because opening it could block
        return _last_read[path]
    try:
        _last_read[path] = _read_first_line(path, variable)
    except ConfigurationError:
        if path not in _last_read:
            raise
    return _last_read[path]


def _read_first_line(path: str, variable: str) -> FileSecret:
    with open_file(path, variable) as file:
        line = decode_document(read_bytes(file, "setting_file", one_line=True))
        secret = FileSecret(line.partition("\r")[0].strip())
        if not secret:
            raise Unreadable("its first line is empty")
    secret.path = path
    secret.variable = variable
    return secret


def reread(value: str) -> str:
    """Return what a setting's file holds now, or ``value`` if it did not come from a file."""
    if isinstance(value, FileSecret):
        return read_secret(value.path, value.variable)
    return value
