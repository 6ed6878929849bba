"""Run the `shampoo` command, and then print its peak memory in KiB as the last line of stderr.

The parent cannot ask for that figure, because Linux counts the parent's own memory in a child's `ru_maxrss`.
"""

import sys

from shampoo_queue.cli import main

if __name__ == "__main__":
    status = main()
    with open("/proc/self/status", encoding="utf-8") as file:
        print(next(line.split()[1] for line in file if line.startswith("VmHWM")), file=sys.stderr)
    sys.exit(status)
