"""Run a shell command for each job, optionally in a checkout: `shampoo work --exec` and `--checkout`."""
