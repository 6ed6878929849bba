"""Keep in a file how far a long walk has come, so that it can go on from there."""

from __future__ import annotations

import os
import tempfile
from contextlib import suppress
from pathlib import Path
from typing import Any

import orjson

from shampoo_queue.contract.errors import ConfigurationError, InvalidArgument


def kept(name: str) -> Any:
    """Read how far a walk has come; None when there is no such file, and a walk begins."""
    try:
        return orjson.loads(Path(name).read_bytes())
    except FileNotFoundError:
        return None
    except OSError as error:
        raise ConfigurationError(f"{name} cannot be read: {error.strerror}") from None
    except orjson.JSONDecodeError:
        raise InvalidArgument(f"{name} is not what a walk kept") from None


def keep(name: str, cursor: dict[str, Any] | None) -> None:
    """Keep how far a walk has come, so that no moment leaves half of it; a walk that has ended leaves no file."""
    try:
        if cursor is None:
            with suppress(FileNotFoundError):
                os.unlink(name)
            return
        written, path = tempfile.mkstemp(dir=Path(name).parent, prefix=f".{Path(name).name}.")
        with os.fdopen(written, "wb") as file:
            file.write(orjson.dumps(cursor))
        os.replace(path, name)
    except OSError as error:
        raise ConfigurationError(f"{name} cannot be written: {error.strerror}") from None
