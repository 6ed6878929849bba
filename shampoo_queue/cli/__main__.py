"""Run the command line as ``python -m shampoo_queue.cli``."""

from shampoo_queue.cli import main

if __name__ == "__main__":
    raise SystemExit(main())
