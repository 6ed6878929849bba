"""Enqueue hooks, whose fields are stored with a job beside its trace context and become `Job.context`."""

import inspect
from collections.abc import Callable, Mapping

from shampoo_queue.contract import safe_name
from shampoo_queue.contract.errors import ConfigurationError, InvalidArgument
from shampoo_queue.operations.calls.arguments import is_unicode
from shampoo_queue.util.signatures import read_signature
from shampoo_queue.util.trace import MAX_FIELDS_BYTES, encode_fields, export_context

EnqueueHook = Callable[[], Mapping[str, str | None] | None]


class EnqueueHooks:
    """The hooks that the clients of a connection or an app share.

    Attributes:
        inherit_project: An app sets this. It returns the project that new jobs and batches take from the running job.
            It may raise `InvalidArgument`, so call it only for one that names no project, lane or batch.
    """

    def __init__(self) -> None:
        self.functions: list[EnqueueHook] = []
        self.inherit_project: Callable[[], str | None] | None = None

    def add[Hook: EnqueueHook](self, hook: Hook) -> Hook:
        """Register a hook. Raises `ConfigurationError` unless it is a plain function without parameters."""
        if not callable(hook) or inspect.iscoroutinefunction(hook) or _needs_arguments(hook):
            raise ConfigurationError("an enqueue hook must be a plain function, not async, that takes no arguments")
        self.functions.append(hook)
        return hook

    def export_context(self) -> str:
        """Run the hooks, and return the context to store with new jobs.

        Raises:
            InvalidArgument: A hook's result is invalid. The message never repeats a value.
        """
        if not self.functions:
            return export_context()
        fields: dict[str, str] = {}
        for hook in self.functions:
            fields.update(_call(hook))
        encoded = encode_fields(fields)
        if len(encoded) > MAX_FIELDS_BYTES:
            problem = f"the context of the enqueue hooks takes {len(encoded):,} bytes when URL-encoded"
            raise InvalidArgument(f"{problem}, and the limit is {MAX_FIELDS_BYTES}: put larger values in the payload")
        return export_context(encoded)


def _needs_arguments(hook: EnqueueHook) -> bool:
    try:
        read_signature(hook).bind()
    except TypeError:
        return True
    except ValueError:  # some built-in functions have no signature
        return False
    return False


def _call(hook: EnqueueHook) -> dict[str, str]:
    returned: object = hook()
    if returned is None:
        return {}
    label = f"enqueue hook {getattr(hook, '__name__', type(hook).__name__)}"
    if not isinstance(returned, Mapping):
        raise InvalidArgument(f"{label} must return a dict of strings or None, not {type(returned).__name__}")
    fields = {name: value for name, value in returned.items() if value is not None}
    for name, value in fields.items():
        if not (name and is_unicode(name)):
            raise InvalidArgument(f"{label} must return keys that are text and not empty")
        if not is_unicode(value):
            raise InvalidArgument(f"{label} must return valid text for {safe_name(name)}: convert it, as with str()")
    return fields
