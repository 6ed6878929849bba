"""The `shampoo` command line: parse options, call the library, print the result.

`app` maps each command to its module. `options`, `output`, `render` and `streams` are shared by all commands.
"""

import sys


def main() -> int:
    """Run the command in `sys.argv` and return its exit status."""
    try:
        # Imported here so that Ctrl-C during the import does not print a traceback.
        from shampoo_queue.cli.app import run
        from shampoo_queue.cli.streams import as_utf8, reserve_descriptors

        reserve_descriptors()
        return run([as_utf8(argument) for argument in sys.argv[1:]])
    except KeyboardInterrupt:
        return 130
