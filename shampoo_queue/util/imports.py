"""Import a large module at the start of a process."""

import gc
import sys
from importlib import import_module
from types import ModuleType


def import_and_freeze(name: str) -> ModuleType:
    """Import a module with the garbage collector off, and exclude the objects created so far from later collections.

    Classes and schemas live as long as the process. Scanning them during the import and again at exit is a large part
    of a short command's time.
    """
    if name in sys.modules or not gc.isenabled():
        return import_module(name)
    gc.disable()
    try:
        return import_module(name)
    finally:
        gc.freeze()
        gc.enable()
