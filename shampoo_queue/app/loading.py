"""Import the app or worker that `shampoo work` names, or the function of `shampoo pump --secrets-from`."""

from __future__ import annotations

import os
import sys
import traceback
from collections.abc import Callable
from importlib import import_module
from pathlib import Path
from types import ModuleType
from typing import Any

from shampoo_queue.app.app import App
from shampoo_queue.app.functions import JobFunction
from shampoo_queue.contract import safe_name
from shampoo_queue.contract.errors import ConfigurationError
from shampoo_queue.worker import Worker
from shampoo_queue.worker.pools import require_native_threads

_OWN_FOLDER = f"{Path(__file__).parents[1]}{os.sep}"


def load_worker(target: str) -> App | Worker:
    """Import the app or worker named by "module:attribute", or raise `ConfigurationError`."""
    module, _, attribute = target.partition(":")
    imported = _import(module, example="myapp.jobs:worker")
    attribute = attribute or _default_attribute(imported)
    value = _find_attribute(imported, attribute)
    if not isinstance(value, App | Worker):
        problem = f"there is no App or Worker {safe_name(attribute)} in module {safe_name(module)}"
        raise ConfigurationError(f"{problem}{_describe_other(value)}. {_suggest_target(imported)}")
    return value


def load_function(target: str) -> Callable[..., Any]:
    """Import the function named by "module:attribute", or raise `ConfigurationError`."""
    example = "hooks:find_secret"
    module, _, attribute = target.partition(":")
    if not (module and attribute):
        raise ConfigurationError(f"name the function as MODULE:FUNCTION, such as {example}")
    value = _find_attribute(_import(module, example), attribute)
    if not callable(value):
        raise ConfigurationError(f"there is no function {safe_name(attribute)} in module {safe_name(module)}")
    return value


def _import(module: str, example: str) -> ModuleType:
    if "/" in module or module.startswith(".") or module.endswith(".py"):
        raise ConfigurationError(f"{safe_name(module)} is a path: use a module name, such as {example}")
    if os.getcwd() not in sys.path:
        sys.path.insert(0, os.getcwd())
    try:
        imported = import_module(module)
    except (Exception, SystemExit) as error:
        raise ConfigurationError(f"module {safe_name(module)} cannot be imported: {_describe(error)}") from None
    require_native_threads()
    return imported


def _find_attribute(value: object, dotted_name: str) -> object:
    for name in dotted_name.split("."):
        value = getattr(value, name, None)
    return value


def _describe_other(value: object) -> str:
    if value is None:
        return ""
    description = f": it is a {type(value).__name__} object"
    if callable(value) and not isinstance(value, JobFunction | type):  # as WSGI and ASGI applications are
        description += ", and a worker does not run a web application"
    return description


def _suggest_target(module: ModuleType) -> str:
    for name, value in vars(module).items():
        if isinstance(value, App | Worker):
            return f"Try: shampoo work {module.__name__}:{name}"
    return "Name the shampoo_queue.App that has your jobs, as in: shampoo work tasks:app"


def _default_attribute(module: object) -> str:
    if hasattr(module, "app") and not hasattr(module, "worker"):
        return "app"
    return "worker"


def _describe(error: BaseException) -> str:
    """Describe an import failure, with its location in the user's code."""
    if isinstance(error, SyntaxError):
        return f"{type(error).__name__}: {error.msg} ({Path(error.filename or '?').name}:{error.lineno})"
    description = f"{type(error).__name__}: {error}"
    frames = traceback.extract_tb(error.__traceback__)[2:]  # skip _import and import_module
    frames = [frame for frame in frames if not frame.filename.startswith(("<frozen ", _OWN_FOLDER))]
    if frames:
        description += f" ({Path(frames[-1].filename).name}:{frames[-1].lineno})"
    return description
