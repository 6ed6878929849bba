"""Import the app or worker that `shampoo work` names."""

from __future__ import annotations

import os
import sys
import traceback
from importlib import import_module
from pathlib import Path

from shampoo_queue.app.app import App
from shampoo_queue.contract import safe_name
from shampoo_queue.contract.errors import ConfigurationError
from shampoo_queue.worker import Worker
from shampoo_queue.worker.pools import require_native_threads

_OWN_FOLDER = f"{Path(__file__).parents[1]}{os.sep}"


def load_worker(target: str) -> App | Worker:
    """Import the app or worker named by "module:attribute", or raise `ConfigurationError`."""
    module, _, attribute = target.partition(":")
    if "/" in module or module.startswith(".") or module.endswith(".py"):
        raise ConfigurationError(f"{safe_name(module)} is a path: use a module name, such as myapp.jobs:worker")
    if os.getcwd() not in sys.path:
        sys.path.insert(0, os.getcwd())
    try:
        value: object = import_module(module)
    except (Exception, SystemExit) as error:
        raise ConfigurationError(f"module {safe_name(module)} cannot be imported: {_describe(error)}") from None
    require_native_threads()
    attribute = attribute or _default_attribute(value)
    for name in attribute.split("."):
        value = getattr(value, name, None)
    if not isinstance(value, App | Worker):
        raise ConfigurationError(f"there is no App or Worker {safe_name(attribute)} in module {safe_name(module)}")
    return value


def _default_attribute(module: object) -> str:
    if hasattr(module, "app") and not hasattr(module, "worker"):
        return "app"
    return "worker"


def _describe(error: BaseException) -> str:
    """Describe an import failure, with its location in the user's code."""
    if isinstance(error, SyntaxError):
        return f"{type(error).__name__}: {error.msg} ({Path(error.filename or '?').name}:{error.lineno})"
    description = f"{type(error).__name__}: {error}"
    frames = traceback.extract_tb(error.__traceback__)[2:]  # skip load_worker and import_module
    frames = [frame for frame in frames if not frame.filename.startswith(("<frozen ", _OWN_FOLDER))]
    if frames:
        description += f" ({Path(frames[-1].filename).name}:{frames[-1].lineno})"
    return description
