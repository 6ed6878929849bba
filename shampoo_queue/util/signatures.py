"""Read the signatures of an application's functions."""

import inspect
from annotationlib import Format
from collections.abc import Callable
from typing import Any


def read_signature(function: Callable[..., Any]) -> inspect.Signature:
    """Like `inspect.signature`, but an annotation may name a class further down in the module (PEP 649)."""
    return inspect.signature(function, annotation_format=Format.FORWARDREF)
