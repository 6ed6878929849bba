"""The soak test: run a concurrent workload under faults and check every result. Start it with ``make soak``.

`runner` repeats rounds of three phases:

1. Each `process` of the `fleet` runs a `workload` and records its calls in a `journal`, while `faults` are injected.
   Some run real `workers`, busy or idle, connected to Redis or through ``shampoo serve``, which records their calls.
   Every few seconds the faults pause for a check of `progress`: each worker must start new jobs within ten seconds.
2. `history` joins the journals (see `decoding`) with the events and deletions that the `recorder` saved. The `checker`
   tests each job and lane for `linearizability` against a sequential `model`, and separately for
   `invariants` and the `scheduling` rules. It also checks the counts and follow-ups of `batches`.
3. `cleanup` runs the consistency checks. `retention` checks that the profile has stayed within its low limits.

A run in which progress was never checked, or no job was deleted, fails.
"""
