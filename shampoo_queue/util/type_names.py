"""Describe a value that JSON cannot hold by its type, because the value itself may be a secret."""


def name_type(value: object) -> str:
    """Return the name of a value's type, with its module unless it is built in: ``numpy.bool``, but ``bool``."""
    return f"{type(value).__module__}.{type(value).__name__}".removeprefix("builtins.")


def advise_on_type(name: str, default: str) -> str:
    """Return how to convert a value of the named type, or else ``default``."""
    return "convert it with .item() or .tolist()" if name.startswith("numpy.") else default
