"""Import the app or worker that `shampoo work` names, or the function of `shampoo pump --secrets-from`."""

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
from shampoo_queue.util.shortening import drop_frames, find_installed_package
from shampoo_queue.worker import Worker
from shampoo_queue.worker.pools import require_native_threads

_HIDDEN_PATHS = (f"{Path(__file__).parents[1]}{os.sep}", import_module.__code__.co_filename, "<frozen importlib")


class ImportFailed(ConfigurationError):
    """The application's module cannot be imported. ``traceback_text`` is unmasked, and empty if it would not help."""

    def __init__(self, module: str, error: BaseException) -> None:
        super().__init__(f"module {safe_name(module)} cannot be imported: {_describe(error)}")
        self.traceback_text = drop_frames("".join(traceback.format_exception(error)), _HIDDEN_PATHS)
        # Omit the traceback if it has no frames left, as for a mistyped module name, or after `sys.exit`.
        if '  File "' not in self.traceback_text or isinstance(error, SystemExit):
            self.traceback_text = ""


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
        raise ImportFailed(module, error) from None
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
    # Assume that a callable is a WSGI or ASGI application, unless it is a job function or a class. Web applications are
    # often named `app` too.
    if callable(value) and not isinstance(value, JobFunction | type):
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
    """Describe an import failure, with its last line in the application's own code."""
    description = f"{type(error).__name__}: {error}"
    frames = list(traceback.extract_tb(error.__traceback__))
    if isinstance(error, SyntaxError) and error.filename:  # a file that does not compile has no frame
        description = f"{type(error).__name__}: {error.msg}"
        frames.append(traceback.FrameSummary(error.filename, error.lineno, ""))
    frames = [frame for frame in frames if not frame.filename.startswith(("<", *_HIDDEN_PATHS))]
    if not frames:
        return description
    last_frames = {find_installed_package(frame.filename): frame for frame in frames}
    # Take the last frame outside any installed package (the key ""), which is the application's own code. If all frames
    # are in installed packages, assume that the first frame's package is the application.
    own = last_frames.get("", last_frames[find_installed_package(frames[0].filename)])
    return f"{description} ({Path(own.filename).name}:{own.lineno})"
