"""The endurance run: one fleet for an hour, while its processes are killed and Redis fails over.

`fleet` starts the processes, `workload` plans when they die, and `runner` measures. `checks` judges the measurements
without I/O, and `plot` draws them. `jobs`, `producer` and `receiver` are the application, which writes to a `ledger`.
"""
