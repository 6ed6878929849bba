"""Run the command line as ``python -m shampoo_queue.cli``."""

from shampoo_queue.cli import main

raise SystemExit(main())
