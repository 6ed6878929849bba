"""A seeded, deterministic simulation of a fleet: real state machines and real scripts, on a fake clock and network.

Start with `run`. `ledger` checks that nothing wrong happens, `progress` and `fairness` that work gets done.
"""
