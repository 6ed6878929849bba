"""The `shampoo` command line: parse options, call the library, print the result.

`root` maps each command to its module in `subcommands`, and `hosting` runs a worker as a service.
The other modules are shared by the commands.
"""

import os
import signal
import sys

from shampoo_queue.util.imports import import_and_freeze
from shampoo_queue.util.signals import fork_init


def main(arguments: list[str] | None = None) -> int:
    """Run a command as this process's main task, by default the one in `sys.argv`, and return its exit status."""
    if arguments is None:
        arguments = sys.argv[1:]
    # Reset SIGCHLD, in case our parent ignored it. While it is ignored, the exit statuses of our children are lost.
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    if os.getpid() == 1:
        fork_init()
    try:
        # Imported here so that Ctrl-C during the import does not print a traceback.
        import_and_freeze("shampoo_queue.cli.root")
        from shampoo_queue.cli.root import run
        from shampoo_queue.cli.streams import as_utf8, reserve_descriptors

        reserve_descriptors()
        return run([as_utf8(argument) for argument in arguments])
    except KeyboardInterrupt:
        return 130
