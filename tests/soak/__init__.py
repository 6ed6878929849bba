"""The soak test: run a concurrent workload under faults and check every result. Start it with ``make soak``.

`runner` repeats rounds of three phases:

1. The processes of the `fleet` run the `workload` and record each call in a `journal`, while `faults` are injected.
2. `history` joins the journals (see `decoding`) with the server's events. The `checker` tests each job and lane for
   `linearizability` against a sequential `model`, and separately for `invariants` and the `scheduling` rules.
3. `cleanup` prunes the profile and runs the consistency checks.
"""
