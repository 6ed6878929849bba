"""Manage the function libraries on the server that stores a profile. All its profiles and databases share them."""

from collections.abc import Collection
from typing import Any

from shampoo_queue.client import Shampoo
from shampoo_queue.contract.errors import ConfigurationError, Unavailable
from shampoo_queue.storage.codec import decode_hash, decode_text
from shampoo_queue.storage.protocol import Command, run_step
from shampoo_queue.transport import scripts
from shampoo_queue.transport.retry import redis_error_code


def list_libraries(queue: Shampoo) -> dict[str, bool]:
    """Return the names of this package's libraries on the server, and for each whether this version uses it."""
    names = (decode_hash(row)["library_name"] for row in _run(queue, "LIST"))
    return {name: name == scripts.library().name for name in sorted(names) if scripts.LIBRARY_NAME.fullmatch(name)}


def load_library(queue: Shampoo) -> str:
    """Load this version's library and redis-cli commands, and return the library's name.

    Without Redis Functions, only the redis-cli commands are installed, in a key. Return that key's name instead.
    """
    if not queue.transport.locator.scripting.uses_functions:
        command = scripts.cli_install_command(queue.profile, as_function=False)
        queue.execute(run_step(Command(command)))
        return command[1]
    _run(queue, "LOAD", "REPLACE", scripts.library().cli_library)
    return decode_text(_run(queue, "LOAD", "REPLACE", scripts.library().text))


def prune_libraries(queue: Shampoo, keep: Collection[str] = ()) -> list[str]:
    """Delete the libraries of other versions, except those named in ``keep``, and return their names.

    A client that still needs one loads it again, or falls back to EVALSHA. With ACLs and SHAMPOO_SCRIPTING=functions,
    its calls fail instead.
    """
    names = [name for name, current in list_libraries(queue).items() if not current and name not in keep]
    for name in names:
        _run(queue, "DELETE", name)
    return names


def _run(queue: Shampoo, *arguments: str) -> Any:
    try:
        return queue.execute(run_step(Command(("FUNCTION", *arguments))))
    except Unavailable as error:
        if redis_error_code(error) == "NOPERM":
            raise ConfigurationError(f"the Redis user lacks the permission +function|{arguments[0].lower()}") from error
        raise
