"""A command uses two or three of the contract's models, so pydantic builds each on first use (`defer_build`)."""

import os
from functools import partial

from pydantic import BaseModel


def build_before_fork[M: BaseModel](base: type[M]) -> type[M]:
    """Decorate a base class, so that all its subclasses are built before the process forks.

    pydantic holds one lock while it builds any model. A child that is forked meanwhile would hang on its first build.
    """
    os.register_at_fork(before=partial(_build, base))
    return base


def _build(model: type[BaseModel]) -> None:
    model.model_rebuild(raise_errors=False)
    for subclass in model.__subclasses__():
        _build(subclass)
