"""Act on a library if and when the application imports it."""

import sys
from collections.abc import Callable, Sequence
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any


def call_when_imported(name: str, function: Callable[[], object]) -> None:
    """Call a function now if a module is imported, or else at the end of its import. It may be called twice."""
    sys.meta_path.insert(0, _Finder(name, function))  # first, or another thread could import the module in between
    if name in sys.modules:
        import_module(name)  # waits if another thread is still importing it
        function()


class _Finder:
    """Lets the other finders locate the module, and wraps its loader."""

    def __init__(self, name: str, function: Callable[[], object]) -> None:
        self._name = name
        self._function = function

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        if name != self._name:
            return None
        for finder in sys.meta_path[sys.meta_path.index(self) + 1 :]:
            if spec := finder.find_spec(name, path, target):
                loader: Any = _Loader(spec.loader, self._function)
                spec.loader = loader
                return spec
        return None


class _Loader:
    def __init__(self, loader: Any, function: Callable[[], object]) -> None:
        self._loader = loader
        self._function = function

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loader, name)

    def exec_module(self, module: ModuleType) -> None:
        self._loader.exec_module(module)
        self._function()
